//! Resource definitions, with the derived data needed to store and serve their objects.
//!
//! A *registered* kind is passed to the server at startup, and a *custom* kind comes from a CRD. Some registered kinds
//! are served only in workspaces, the API endpoints through which clusters are managed. They include Workspace itself,
//! whose API group comes from the kcp project.

use super::OpenError;
use super::conversion::Converter;
use super::custom_kinds::{self, DIGEST_FIELD};
use super::encoding::Object;
use super::expire::ExpiringKind;
use super::logical_clusters::LogicalClusterKind;
use super::sharing::grants::StoredGrant;
use crate::cache::compiled::Footprint;
use crate::concurrency::erased::ErasedArc;
use crate::concurrency::offload;
use crate::expressions::SchemaRules;
use apimachinery::definition::{
    Audience, GroupResource, GroupVersionKind, ResourceDefinition, Scope, StorageConversion,
};
use apimachinery::managed::{Element, FieldSet};
use apimachinery::schema::{Schema, object_meta};
use apimachinery::status::FieldError;
use apimachinery::validation::NameRule;
use serde_json::Value;
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// The suffix of the group under which a registered kcp kind is indexed and stored. Tenants may install CRDs with the
/// same names, and their objects must stay separate. The suffix puts the kind in a domain where CRDs are not allowed.
pub(crate) const INTERNAL_GROUP_SUFFIX: &str = ".internal.socialweb.computer";

/// Maximum steps of a schema validation on an async worker.
const MAX_INLINE_VALIDATION_STEPS: usize = 1_000_000;

/// One served version of a resource. Dereferences to its definition.
#[derive(Clone, Debug)]
pub struct Kind {
    definition: Arc<ResourceDefinition>,
    resource: GroupResource,
    /// Equals `resource`, except that the group of a registered kcp kind ends in `INTERNAL_GROUP_SUFFIX`.
    internal_resource: GroupResource,
    /// The resource under whose keys the objects are stored.
    storage_resource: GroupResource,
    storage_version: StorageVersion,
    key_prefix: String,
    name_rule: NameRule,
    expiring_kind: Option<ExpiringKind>,
    is_crd: bool,
    managed_schema: Arc<Schema>,
    /// The fields that field management ignores in writes to the main resource, to `status` and to other subresources.
    ignored_fields: [FieldSet; 3],
    /// The CEL rules of a custom kind, compiled on the first write.
    schema_rules: ErasedArc<OnceLock<SchemaRules>>,
    fields: Vec<SelectableField>,
    /// Limits the objects that a request from the provider of an APIExport can read and write.
    grant: Option<Box<StoredGrant>>,
}

/// A field that field selectors can use.
#[derive(Clone, Debug)]
struct SelectableField {
    name: String,
    /// The paths to read. The first non-empty value is used.
    paths: Vec<String>,
    /// The value of an absent field.
    default_value: &'static str,
}

impl SelectableField {
    fn new(definition: &ResourceDefinition, resource: &GroupResource, name: &str) -> Self {
        let source_paths = apimachinery::builtin::field_selector_paths(resource, name);
        let paths = if source_paths.is_empty() { &[name] } else { source_paths };
        let default_value = paths.first().map_or("", |path| zero_value(&definition.schema, path));
        Self { name: name.to_owned(), paths: paths.iter().map(|path| (*path).to_owned()).collect(), default_value }
    }

    fn value(&self, object: &Value) -> String {
        let mut values = self.paths.iter().filter_map(|path| string_at_path(object, path));
        values.find(|value| !value.is_empty()).unwrap_or_else(|| self.default_value.to_owned())
    }
}

/// The version in which a kind's objects are stored.
#[derive(Clone, Debug)]
pub(crate) enum StorageVersion {
    /// The kind is its own storage version.
    Same,
    /// Objects are converted to another registered kind.
    Other { kind: Arc<Kind>, conversion: StorageConversion },
    /// A version of a CRD. Each stored object records the `schema_id` with which it was written.
    Custom {
        schema_id: String,
        /// The size of the CRD.
        crd_size_bytes: usize,
        /// The memory of all versions.
        footprint: Arc<Footprint>,
        converter: Arc<Converter>,
        /// The CRD's storage version, or `None` if it is this one.
        stored: Option<Arc<Kind>>,
    },
}

impl Deref for Kind {
    type Target = ResourceDefinition;

    fn deref(&self) -> &ResourceDefinition {
        &self.definition
    }
}

impl Kind {
    pub(crate) fn new(definition: ResourceDefinition, storage_version: StorageVersion) -> Self {
        let resource = definition.group_resource();
        let fields = definition.selectable_fields.iter();
        let fields = fields.map(|name| SelectableField::new(&definition, &resource, name)).collect();
        let name_rule = apimachinery::builtin::name_rule(&resource);
        let mut internal_resource = resource.clone();
        let is_sharing_kind =
            resource.group == api::kcp::apis::GROUP && !matches!(storage_version, StorageVersion::Custom { .. });
        if is_sharing_kind || definition.audience == Audience::Workspaces && resource.group.ends_with(".kcp.io") {
            internal_resource.group.push_str(INTERNAL_GROUP_SUFFIX);
        }
        let storage_resource = match &storage_version {
            StorageVersion::Other { kind, .. } => kind.storage_resource.clone(),
            _ => internal_resource.clone(),
        };
        Self {
            key_prefix: super::keys::resource_prefix(&storage_resource),
            managed_schema: managed_schema(&definition.schema),
            ignored_fields: ignored_fields(&definition),
            definition: Arc::new(definition),
            expiring_kind: ExpiringKind::of(&storage_resource),
            is_crd: custom_kinds::is_crd(&resource),
            storage_version,
            storage_resource,
            resource,
            internal_resource,
            name_rule,
            schema_rules: ErasedArc::new(OnceLock::new()),
            fields,
            grant: None,
        }
    }

    /// Returns this kind, restricted to the objects that `grant` covers.
    pub(crate) fn with_grant(&self, grant: StoredGrant) -> Self {
        Self { grant: Some(Box::new(grant)), ..self.clone() }
    }

    pub(crate) fn grant(&self) -> Option<&StoredGrant> {
        self.grant.as_deref()
    }

    /// Identifies the schema of a custom kind. Empty for a registered kind.
    pub(crate) fn schema_id(&self) -> &str {
        if let StorageVersion::Custom { schema_id, .. } = &self.storage_version { schema_id } else { "" }
    }

    /// Whether this is a registered kcp kind. See [`INTERNAL_GROUP_SUFFIX`].
    pub(crate) fn has_internal_group(&self) -> bool {
        self.internal_resource.group.len() != self.resource.group.len()
    }

    /// The group and the plural name.
    pub fn resource(&self) -> &GroupResource {
        &self.resource
    }

    /// The resource under whose keys the objects are stored.
    pub(crate) fn storage_resource(&self) -> &GroupResource {
        &self.storage_resource
    }

    /// The resource by which [`Definitions`] and strategies identify the kind. See [`INTERNAL_GROUP_SUFFIX`].
    pub(crate) fn internal_resource(&self) -> &GroupResource {
        &self.internal_resource
    }

    pub(crate) fn storage_version(&self) -> &StorageVersion {
        &self.storage_version
    }

    pub(crate) fn definition(&self) -> &Arc<ResourceDefinition> {
        &self.definition
    }

    /// Whether its objects live in namespaces.
    pub(crate) fn is_namespaced(&self) -> bool {
        self.definition.scope == Scope::Namespaced
    }

    /// Whether this type of cluster serves the kind. Workspaces serve all kinds, and ordinary clusters only those
    /// marked `Audience::Every`.
    pub(crate) fn is_served_in(&self, cluster: LogicalClusterKind) -> bool {
        self.definition.audience == Audience::Every || cluster == LogicalClusterKind::Workspace
    }

    /// Whether objects are persisted. This is false for create-only kinds such as TokenReview.
    pub(crate) fn is_stored(&self) -> bool {
        self.definition.verbs.iter().any(|verb| verb == "get")
    }

    pub(crate) fn key_prefix(&self) -> &str {
        &self.key_prefix
    }

    pub(crate) fn name_rule(&self) -> NameRule {
        self.name_rule
    }

    /// The schema for field management. Unlike a CRD's own schema, it describes `metadata`.
    pub(crate) fn managed_schema(&self) -> &Arc<Schema> {
        &self.managed_schema
    }

    /// The size of the kind's CRD, or zero for a registered kind.
    pub(crate) fn crd_size_bytes(&self) -> usize {
        if let StorageVersion::Custom { crd_size_bytes, .. } = self.storage_version { crd_size_bytes } else { 0 }
    }

    /// Whether [`Self::schema_rules`] returns without compiling.
    pub(crate) fn rules_are_compiled(&self) -> bool {
        !matches!(self.storage_version, StorageVersion::Custom { .. }) || self.schema_rules.get().is_some()
    }

    /// The CEL validation rules. Only custom kinds have them.
    pub(crate) fn schema_rules(&self) -> Option<&SchemaRules> {
        let is_custom = matches!(self.storage_version, StorageVersion::Custom { .. });
        is_custom.then(|| self.schema_rules.get_or_init(|| SchemaRules::new(&self.definition.schema)))
    }

    /// Validates an object against the schema. Leaves the worker if that takes long.
    pub(crate) fn validate_schema(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let errors = self.schema.validate_within(new, old, MAX_INLINE_VALIDATION_STEPS);
        errors.unwrap_or_else(|| offload::run_expensive(|| self.schema.validate_update(new, old)))
    }

    /// The fields that a write of `part` cannot change, which field management ignores.
    pub(crate) fn ignored_fields(&self, part: Part) -> &FieldSet {
        let [main, status, none] = &self.ignored_fields;
        match part {
            Part::Status => status,
            Part::Edit(_) => none,
            Part::Main | Part::Internal => main,
        }
    }

    /// Encodes an object of this version for storage.
    pub(crate) fn encode(&self, object: &Value) -> Object {
        let fields = self.fields.iter().map(|field| (field.name.as_str(), field.value(object)));
        let digest = match &self.storage_version {
            StorageVersion::Custom { schema_id, .. } => Some((DIGEST_FIELD, schema_id.clone())),
            _ => self.is_crd.then(|| (DIGEST_FIELD, custom_kinds::digest(object))),
        };
        let write_time = self.expiring_kind.and_then(|kind| kind.write_time_field(object));
        Object::encode(object, fields.chain(write_time).chain(digest))
    }
}

fn managed_schema(schema: &Arc<Schema>) -> Arc<Schema> {
    if schema.field("metadata").is_some_and(|metadata| metadata.component.is_some()) {
        return schema.clone();
    }
    let mut schema = (**schema).clone();
    schema.properties.insert("metadata".into(), object_meta().clone());
    Arc::new(schema)
}

fn ignored_fields(definition: &ResourceDefinition) -> [FieldSet; 3] {
    let top_level_fields =
        |names: &mut dyn Iterator<Item = &str>| names.map(|name| vec![Element::field(name)]).collect();
    if !definition.subresources.status {
        return Default::default();
    }
    let non_status = definition.schema.properties.keys().map(String::as_str);
    let mut non_status = non_status.filter(|name| !matches!(*name, "apiVersion" | "kind" | "metadata" | "status"));
    [top_level_fields(&mut std::iter::once("status")), top_level_fields(&mut non_status), FieldSet::default()]
}

/// The Go zero value of a field, which field selectors use when the field is absent.
fn zero_value(schema: &Schema, path: &str) -> &'static str {
    let node = path.split('.').try_fold(schema, |schema, name| schema.field(name));
    match node.map(|node| node.type_.as_str()) {
        Some("boolean") => "false",
        Some("integer" | "number") => "0",
        _ => "",
    }
}

fn string_at_path(object: &Value, path: &str) -> Option<String> {
    match path.split('.').try_fold(object, |value, name| value.get(name))? {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// The registered kinds, indexed by group, version and resource.
#[derive(Debug)]
pub struct Definitions {
    kinds: Vec<Arc<Kind>>,
    /// The indices in `kinds` of each resource's versions, with the storage version first.
    by_resource: HashMap<GroupResource, Vec<usize>>,
}

impl Definitions {
    pub(crate) fn new(definitions: Vec<ResourceDefinition>) -> Result<Self, OpenError> {
        // `kept_as` is the conversion to the storage version. A definition without one is a storage version.
        let stored: HashMap<GroupVersionKind, Arc<Kind>> = definitions
            .iter()
            .filter(|definition| definition.kept_as.is_none())
            .map(|definition| (definition.gvk.clone(), Arc::new(Kind::new(definition.clone(), StorageVersion::Same))))
            .collect();
        let mut kinds: Vec<Arc<Kind>> = Vec::with_capacity(definitions.len());
        let mut by_resource: HashMap<GroupResource, Vec<usize>> = HashMap::new();
        for definition in definitions {
            let kind = match definition.kept_as.clone() {
                None => stored.get(&definition.gvk).cloned(),
                Some(conversion) => stored.get(&conversion.gvk).map(|kind| {
                    Arc::new(Kind::new(
                        definition.clone(),
                        StorageVersion::Other { kind: Arc::clone(kind), conversion },
                    ))
                }),
            };
            let kind = kind.ok_or_else(|| OpenError::KeptAsNothing(definition.group_resource().to_string()))?;
            let versions = by_resource.entry(kind.internal_resource.clone()).or_default();
            if versions.iter().any(|index| kinds[*index].gvk.version == kind.gvk.version) {
                return Err(OpenError::DuplicateDefinition(kind.resource.to_string()));
            }
            let index = if matches!(kind.storage_version, StorageVersion::Same) { 0 } else { versions.len() };
            versions.insert(index, kinds.len());
            kinds.push(kind);
        }
        Ok(Self { kinds, by_resource })
    }

    /// All kinds, in discovery order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter()
    }

    /// The kinds that one type of logical cluster serves, in discovery order.
    pub(crate) fn served_in(&self, cluster: LogicalClusterKind) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter().filter(move |kind| kind.is_served_in(cluster))
    }

    /// Finds a resource, preferring its storage version.
    pub fn resource(&self, resource: &GroupResource) -> Option<&Arc<Kind>> {
        self.by_resource.get(resource).and_then(|versions| self.kinds.get(*versions.first()?))
    }

    /// Like [`Self::find`], but also finds the kcp kinds that workspaces serve.
    pub(crate) fn find_including_workspace_kinds(
        &self,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Option<&Arc<Kind>> {
        self.find(group, version, resource)
            .or_else(|| self.find(&[group, INTERNAL_GROUP_SUFFIX].concat(), version, resource))
    }

    /// Finds a specific version of a resource.
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
        let versions = self.by_resource.get(&resource)?;
        versions.iter().filter_map(|index| self.kinds.get(*index)).find(|kind| kind.gvk.version == version)
    }
}

/// The part of an object that a write may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The main resource, excluding the status if that is a subresource.
    Main,
    /// The `status` subresource.
    Status,
    /// The fields of the named `Edit` subresource, such as `resize`.
    Edit(&'static str),
    /// Any field. Used when the server computes the change, as for `scale` and `binding`.
    Internal,
}

/// Whether `kind` is `resource` in the core API group.
pub(crate) fn is_core(kind: &GroupResource, resource: &str) -> bool {
    kind.group.is_empty() && kind.resource == resource
}

/// Returns `resource` in the core API group.
pub(crate) fn core(resource: &str) -> GroupResource {
    GroupResource { group: String::new(), resource: resource.to_owned() }
}
