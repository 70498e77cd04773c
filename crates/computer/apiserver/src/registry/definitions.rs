//! The kinds that are served, and how to find them.

use super::OpenError;
use super::convert::Converter;
use super::custom::{self, DIGEST};
use super::expire::Expiring;
use super::logical::LogicalClusterKind;
use super::update::Part;
use super::value::Object;
use crate::expressions::SchemaRules;
use apimachinery::definition::{Audience, GroupResource, GroupVersionKind, KeptAs, ResourceDefinition, Scope};
use apimachinery::managed::{Element, FieldSet};
use apimachinery::schema::{Schema, object_meta};
use apimachinery::validation::NameRule;
use serde_json::Value;
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A kind as the registry serves it; derefs to its definition.
#[derive(Debug)]
pub struct Kind {
    definition: Arc<ResourceDefinition>,
    resource: GroupResource,
    /// Where its objects are kept.
    home: GroupResource,
    keeping: Keeping,
    prefix: String,
    name_rule: NameRule,
    expires: Option<Expiring>,
    /// Whether its objects bring kinds.
    brings: bool,
    /// What managed fields are told by.
    managed_schema: Arc<Schema>,
    /// Fields that writes of the object do not change, those that writes of its status do not, and none.
    ignored: [FieldSet; 3],
    /// The rules of a custom schema, compiled when the first object is written.
    schema_rules: OnceLock<SchemaRules>,
    fields: Vec<Selectable>,
}

/// A selectable field.
#[derive(Debug)]
struct Selectable {
    name: String,
    /// Where its value is; the first that has one counts.
    paths: Vec<String>,
    /// What it reads as when it is absent.
    absent: &'static str,
}

impl Selectable {
    fn new(definition: &ResourceDefinition, resource: &GroupResource, name: &str) -> Self {
        let elsewhere = apimachinery::builtin::selected_from(resource, name);
        let paths = if elsewhere.is_empty() { &[name] } else { elsewhere };
        let absent = paths.first().map_or("", |path| absent(&definition.schema, path));
        Self { name: name.to_owned(), paths: paths.iter().map(|path| (*path).to_owned()).collect(), absent }
    }

    fn value(&self, object: &Value) -> String {
        let mut values = self.paths.iter().filter_map(|path| field(object, path));
        values.find(|value| !value.is_empty()).unwrap_or_else(|| self.absent.to_owned())
    }
}

/// How objects are kept.
#[derive(Debug)]
pub(super) enum Keeping {
    /// As they are.
    Itself,
    /// As those of another kind.
    Other { kind: Arc<Kind>, how: KeptAs },
    /// As custom resources are: in one of the versions, and with a note of what they were made with.
    Custom {
        shape: String,
        /// Size of the definition that brought it.
        bytes: usize,
        converter: Arc<Converter>,
        /// The version that is kept, unless it is this one.
        kept: Option<Arc<Kind>>,
    },
}

impl Deref for Kind {
    type Target = ResourceDefinition;

    fn deref(&self) -> &ResourceDefinition {
        &self.definition
    }
}

impl Kind {
    /// A version of a kind that a cluster brings itself.
    pub(super) fn custom(
        definition: ResourceDefinition,
        shape: String,
        bytes: usize,
        converter: Arc<Converter>,
        kept: Option<Arc<Self>>,
    ) -> Self {
        Self::new(definition, Keeping::Custom { shape, bytes, converter, kept })
    }

    pub(super) fn new(definition: ResourceDefinition, keeping: Keeping) -> Self {
        let resource = definition.group_resource();
        let fields = definition.selectable_fields.iter();
        let fields = fields.map(|name| Selectable::new(&definition, &resource, name)).collect();
        let name_rule = apimachinery::builtin::name_rule(&resource);
        let home = match &keeping {
            Keeping::Other { kind, .. } => kind.home.clone(),
            _ => resource.clone(),
        };
        Self {
            prefix: super::keys::kind(&home),
            managed_schema: managed_schema(&definition.schema),
            ignored: ignored(&definition),
            definition: Arc::new(definition),
            expires: Expiring::of(&home),
            brings: custom::is_definition(&resource),
            keeping,
            home,
            resource,
            name_rule,
            schema_rules: OnceLock::new(),
            fields,
        }
    }

    /// Group and plural.
    #[must_use]
    pub fn resource(&self) -> &GroupResource {
        &self.resource
    }

    /// Group and plural of what is kept.
    pub(super) fn home(&self) -> &GroupResource {
        &self.home
    }

    pub(super) fn keeping(&self) -> &Keeping {
        &self.keeping
    }

    /// The definition, to share.
    pub(crate) fn definition(&self) -> &Arc<ResourceDefinition> {
        &self.definition
    }

    /// Whether its objects live in namespaces.
    #[must_use]
    pub fn is_namespaced(&self) -> bool {
        self.definition.scope == Scope::Namespaced
    }

    /// Whether it is served in clusters of this kind.
    #[must_use]
    pub fn is_served_in(&self, cluster: LogicalClusterKind) -> bool {
        self.definition.audience == Audience::Every || cluster == LogicalClusterKind::Workspace
    }

    /// Whether its objects are kept: reviews are answered and forgotten.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.definition.verbs.iter().any(|verb| verb == "get")
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(super) fn name_rule(&self) -> NameRule {
        self.name_rule
    }

    /// The schema with that of metadata, which custom kinds leave out.
    pub(crate) fn managed_schema(&self) -> &Arc<Schema> {
        &self.managed_schema
    }

    /// Size of the definition that brought it; built-in kinds have none.
    pub(crate) fn bytes(&self) -> usize {
        if let Keeping::Custom { bytes, .. } = self.keeping { bytes } else { 0 }
    }

    /// Whether [`Self::schema_rules`] takes no time.
    pub(super) fn has_rules_ready(&self) -> bool {
        !matches!(self.keeping, Keeping::Custom { .. }) || self.schema_rules.get().is_some()
    }

    /// The rules of its schema; built-in kinds have none.
    pub(super) fn schema_rules(&self) -> Option<&SchemaRules> {
        let custom = matches!(self.keeping, Keeping::Custom { .. });
        custom.then(|| self.schema_rules.get_or_init(|| SchemaRules::of(&self.definition.schema)))
    }

    /// Whether its objects bring kinds.
    pub(super) fn brings_kinds(&self) -> bool {
        self.brings
    }

    /// Fields that writes of a part do not change.
    pub(super) fn ignored(&self, part: Part) -> &FieldSet {
        let [main, status, none] = &self.ignored;
        match part {
            Part::Status => status,
            Part::Edit(_) => none,
            Part::Main | Part::Own => main,
        }
    }

    /// The stored form of an object.
    pub(super) fn encode(&self, object: &Value) -> Object {
        let fields = self.fields.iter().map(|field| (field.name.as_str(), field.value(object)));
        let made_with = match &self.keeping {
            Keeping::Custom { shape, .. } => Some((DIGEST, shape.clone())),
            _ => self.brings.then(|| (DIGEST, custom::digest(object))),
        };
        let written = self.expires.and_then(|kind| kind.written_now(object));
        Object::encode(object, fields.chain(written).chain(made_with))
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

fn ignored(definition: &ResourceDefinition) -> [FieldSet; 3] {
    let top = |names: &mut dyn Iterator<Item = &str>| names.map(|name| vec![Element::field(name)]).collect();
    if !definition.subresources.status {
        return Default::default();
    }
    let of_others = definition.schema.properties.keys().map(String::as_str);
    let mut of_others = of_others.filter(|name| !matches!(*name, "apiVersion" | "kind" | "metadata" | "status"));
    [top(&mut std::iter::once("status")), top(&mut of_others), FieldSet::default()]
}

/// What an absent field of its type reads as in a field selector, as in Go.
fn absent(schema: &Schema, path: &str) -> &'static str {
    let node = path.split('.').try_fold(schema, |schema, name| schema.field(name));
    match node.map(|node| node.type_.as_str()) {
        Some("boolean") => "false",
        Some("integer" | "number") => "0",
        _ => "",
    }
}

fn field(object: &Value, path: &str) -> Option<String> {
    match path.split('.').try_fold(object, |value, name| value.get(name))? {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// Every kind, by group, version and resource.
#[derive(Debug)]
pub struct Definitions {
    kinds: Vec<Arc<Kind>>,
    /// Positions of the versions of a kind; first the one that is kept as itself.
    by_resource: HashMap<GroupResource, Vec<usize>>,
}

impl Definitions {
    pub(super) fn new(definitions: Vec<ResourceDefinition>) -> Result<Self, OpenError> {
        let kept: HashMap<GroupVersionKind, Arc<Kind>> = definitions
            .iter()
            .filter(|definition| definition.kept_as.is_none())
            .map(|definition| (definition.gvk.clone(), Arc::new(Kind::new(definition.clone(), Keeping::Itself))))
            .collect();
        let mut kinds: Vec<Arc<Kind>> = Vec::with_capacity(definitions.len());
        let mut by_resource: HashMap<GroupResource, Vec<usize>> = HashMap::new();
        for definition in definitions {
            let kind = match definition.kept_as.clone() {
                None => kept.get(&definition.gvk).cloned(),
                Some(how) => kept.get(&how.gvk).map(|kind| {
                    Arc::new(Kind::new(definition.clone(), Keeping::Other { kind: Arc::clone(kind), how }))
                }),
            };
            let kind = kind.ok_or_else(|| OpenError::KeptAsNothing(definition.group_resource().to_string()))?;
            let versions = by_resource.entry(kind.resource.clone()).or_default();
            if versions.iter().any(|at| kinds[*at].gvk.version == kind.gvk.version) {
                return Err(OpenError::DuplicateDefinition(kind.resource.to_string()));
            }
            let at = if matches!(kind.keeping, Keeping::Itself) { 0 } else { versions.len() };
            versions.insert(at, kinds.len());
            kinds.push(kind);
        }
        Ok(Self { kinds, by_resource })
    }

    /// Every kind, in the order of discovery.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter()
    }

    /// The kinds that clusters of one kind serve, in the order of discovery.
    pub fn served_in(&self, cluster: LogicalClusterKind) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter().filter(move |kind| kind.is_served_in(cluster))
    }

    /// A kind by its storage.
    #[must_use]
    pub fn resource(&self, resource: &GroupResource) -> Option<&Arc<Kind>> {
        self.by_resource.get(resource).and_then(|versions| self.kinds.get(*versions.first()?))
    }

    /// A kind by the path it is served at.
    #[must_use]
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
        let versions = self.by_resource.get(&resource)?;
        versions.iter().filter_map(|at| self.kinds.get(*at)).find(|kind| kind.gvk.version == version)
    }
}
