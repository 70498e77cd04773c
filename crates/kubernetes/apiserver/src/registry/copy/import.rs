//! Checks the objects of an archive, which is untrusted input.
//!
//! An object must be of a kind that the new cluster serves, and pass the validation of a create request. Admission
//! plugins and webhooks do not run, and the valid fields of the status are kept. The archive never supplies a store
//! key: the key is built from the new cluster's name and from validated names.

use super::staging::{NewCluster, internal_request};
use super::{ObjectPath, defined_kind, sanitize, too_large};
use crate::admission::RequestScope;
use crate::registry::{WriteContext, input, validation};
use crate::request::query::FieldValidation;
use crate::storage::base::PROTECTED_NAMESPACES;
use crate::storage::encoding::{Object, Stored, tombstone};
use crate::storage::{Kind, LogicalClusterKind, Part, crd_names, custom_kinds, meta};
use apimachinery::definition::GroupResource;
use apimachinery::schema::object_meta;
use apimachinery::status::ApiError;
use apimachinery::validation::validate_object_meta;
use bytes::Bytes;
use serde_json::Value;
use std::sync::Arc;

/// The properties of an imported CRD that its custom resources need.
#[derive(Debug)]
pub(super) struct ImportedCrd {
    group: String,
    kind: String,
    is_namespaced: bool,
    value: Bytes,
}

impl NewCluster {
    /// Adds an object from an archive. `path` is `<group or "core">/<resource>/<namespace or "_">/<name>`. Empty `json`
    /// records that a default object was deleted. A CRD must precede its custom resources.
    ///
    /// # Errors
    /// If the object is invalid or a duplicate, or the objects exceed a size limit.
    pub async fn import(&mut self, path: &str, json: &[u8]) -> Result<(), ApiError> {
        self.imported_bytes += (path.len() + json.len()) as u64;
        if self.imported_bytes > self.max_bytes {
            return Err(self.account_limit_error().unwrap_or_else(too_large));
        }
        self.import_object(path, json).await.map_err(|error| match error.code {
            400..500 if error.code != 429 => {
                ApiError::bad_request(format!("cannot import the object {path:.400?}: {}", error.message))
            }
            _ => error,
        })
    }

    async fn import_object(&mut self, full_path: &str, json: &[u8]) -> Result<(), ApiError> {
        let path = ObjectPath::parse(full_path).ok_or_else(|| ApiError::bad_request("its path is malformed"))?;
        if json.len() > self.registry.options().max_body_bytes {
            return Err(ApiError::too_large(self.registry.options().max_body_bytes));
        }
        let (group, resource) = path.group_and_resource();
        let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
        let value = match self.registry.definitions().resource(&resource).cloned() {
            Some(kind) if !is_importable(&kind, path) => {
                return Err(ApiError::bad_request("a cluster cannot store objects of this kind"));
            }
            Some(kind) if json.is_empty() => {
                if !self.is_deletable_default(&kind, path) {
                    // The source may have run another release, with other default objects.
                    return Ok(());
                }
                tombstone()
            }
            Some(kind) => self.encode_built_in(&kind, path, parse(path, json)?).await?,
            None if json.is_empty() && self.is_default_custom_object(path) => tombstone(),
            None => {
                self.declare_bound_kind(path);
                self.encode_custom(path, parse(path, json)?).await?
            }
        };
        let Some(value) = sanitize::stored(self.registry.definitions(), path, &value)? else { return Ok(()) };
        match self.content.objects.insert(full_path.to_owned(), value) {
            Some(_) => Err(ApiError::bad_request("the archive contains it twice")),
            None => Ok(()),
        }
    }

    /// Accepts a kind that an earlier APIBinding lists. Its schema is not known yet, so its objects are stored as they
    /// are and pruned when they are read. [`Self::stage`] fails unless the binding really serves them.
    fn declare_bound_kind(&mut self, path: ObjectPath<'_>) {
        if !self.imported_crds.contains_key(path.kind) && self.imported_bound_kinds.contains(path.kind) {
            let (group, is_namespaced) =
                (path.group_and_resource().0.to_owned(), path.namespace_and_name().0.is_some());
            let crd = ImportedCrd { group, kind: String::new(), is_namespaced, value: tombstone() };
            self.imported_crds.insert(path.kind.to_owned(), crd);
        }
    }

    fn is_default_custom_object(&self, path: ObjectPath<'_>) -> bool {
        let mut default_crds = self.registry.storage().default_crds().iter();
        default_crds.any(|crd| crd.path() == path.kind && self.is_deletable_default(&crd.kind, path))
    }

    fn is_deletable_default(&self, kind: &Kind, path: ObjectPath<'_>) -> bool {
        let base = self.registry.storage().base();
        let is_protected =
            path.kind == "core/namespaces" && PROTECTED_NAMESPACES.contains(&path.namespace_and_name().1);
        base.contains(kind, path.relative) && base.recreate(kind, path.relative).is_none() && !is_protected
    }

    async fn encode_built_in(&mut self, kind: &Kind, path: ObjectPath<'_>, object: Value) -> Result<Bytes, ApiError> {
        let mut object = input::decode(kind, object, &[], FieldValidation::Ignore)?.object;
        kind.try_apply_defaults(&mut object)?;
        if custom_kinds::is_crd(kind.resource()) {
            crd_names::correct(self.registry.definitions(), &mut object);
        }
        let namespace = path.namespace_and_name().0;
        if namespace.is_some() != kind.is_namespaced() {
            return Err(ApiError::bad_request("its namespace does not match the scope of its kind"));
        }
        // An earlier release may have accepted a status that is invalid now.
        apimachinery::builtin::repair_status(&kind.gvk, &mut object);
        let (request, resource) = internal_request(&self.record.name, kind, namespace);
        let scope = RequestScope::new(&request, &self.record, kind, &resource);
        let context = WriteContext::new(&self.registry, &scope, Part::Main, false);
        self.registry.strategies(kind).try_for_each(|strategy| strategy.validate_create(&context, &object))?;
        // A default object is validated as an update, because a client could not create some of them.
        let default = self.registry.storage().base().get(kind, &self.record, path.relative);
        let default = default.map(|default| default.parse()).transpose()?;
        match validation::validate(&self.registry, &self.record, kind, &object, None).await {
            Err(_) if default.is_some() => {
                validation::validate(&self.registry, &self.record, kind, &object, default.as_ref()).await?
            }
            result => result?,
        }
        self.imported_bound_kinds.extend(super::sharing::listed_kinds(path, &object));
        let value = kind.encode(&object).bytes();
        if let Some(defined) = defined_kind(&format!("{}/{}", path.kind, path.relative)) {
            let spec = &object["spec"];
            let crd = ImportedCrd {
                group: meta::string_field(spec, "group").to_owned(),
                kind: meta::string_field(&spec["names"], "kind").to_owned(),
                is_namespaced: spec["scope"] == "Namespaced",
                value: value.clone(),
            };
            self.imported_crds.insert(defined, crd);
        }
        Ok(value)
    }

    /// Validates only the metadata, because a stored custom resource need not match the current schema.
    async fn encode_custom(&self, path: ObjectPath<'_>, mut object: Value) -> Result<Bytes, ApiError> {
        let missing =
            || ApiError::bad_request("its kind is not built in, and no earlier CRD in the archive defines it");
        let default = self.registry.storage().default_crds().iter().find(|crd| crd.path() == path.kind);
        let default = default.map(|crd| ImportedCrd {
            group: crd.kind.gvk.group.clone(),
            kind: crd.kind.gvk.kind.clone(),
            is_namespaced: crd.kind.is_namespaced(),
            value: crd.encoded.clone(),
        });
        let crd = self.imported_crds.get(path.kind).or(default.as_ref()).ok_or_else(missing)?;
        let api_version = meta::string_field(&object, "apiVersion").to_owned();
        let version = api_version.strip_prefix(&crd.group).and_then(|rest| rest.strip_prefix('/'));
        let version = version.filter(|version| apimachinery::validation::dns1123_label(version).is_empty());
        let version = version.ok_or_else(|| ApiError::bad_request("its apiVersion does not match its CRD"))?;
        if path.namespace_and_name().0.is_some() != crd.is_namespaced || !object["kind"].is_string() {
            return Err(ApiError::bad_request("its kind or namespace does not match its CRD"));
        }
        if let Some(message) = object_meta().decode_error(&object["metadata"], &crd.kind, version) {
            return Err(ApiError::bad_request(message));
        }
        object_meta().normalise(&mut object["metadata"]);
        object_meta().prune(&mut object["metadata"]);
        let (group, resource) = path.group_and_resource();
        let name_rule =
            apimachinery::builtin::name_rule(&GroupResource { group: group.into(), resource: resource.into() });
        let errors = validate_object_meta(&object["metadata"], crd.is_namespaced, name_rule);
        if !errors.is_empty() {
            return Err(ApiError::invalid(group, &crd.kind, meta::field(&object, "name"), &errors));
        }
        let kinds = self.registry.storage().kinds_of_crd(&self.record, Stored::decode(&crd.value)?).await?;
        // An object of a version that is not served is converted when it is read.
        let Some(kind) = kinds.iter().find(|kind| kind.gvk.version == version) else {
            return Ok(Object::encode(&object, []).bytes());
        };
        kind.schema.prune(&mut object);
        kind.schema.drop_nulls(&mut object);
        if kind.try_apply_defaults(&mut object).is_err() {
            // The exporting server has served it without its defaults too.
            return Ok(Object::encode(&object, []).bytes());
        }
        Ok(kind.encode(&object).bytes())
    }
}

/// Whether ordinary clusters store `kind`, and `path` names it in the form that the store uses.
fn is_importable(kind: &Arc<Kind>, path: ObjectPath<'_>) -> bool {
    kind.is_served_in(LogicalClusterKind::Cluster)
        && kind.is_stored()
        && kind.key_prefix() == format!("r/{}/", path.kind)
}

/// Parses an object, and checks the metadata that the server sets on a create request.
fn parse(path: ObjectPath<'_>, json: &[u8]) -> Result<Value, ApiError> {
    let mut object: Value = serde_json::from_slice(json).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (namespace, name) = path.namespace_and_name();
    if name.is_empty()
        || meta::field(&object, "name") != name
        || Some(meta::field(&object, "namespace")).filter(|namespace| !namespace.is_empty()) != namespace
    {
        return Err(ApiError::bad_request("its name or namespace does not match its path"));
    }
    // The UIDs of Pods and claims become file names on the host.
    if !is_uid(meta::field(&object, "uid")) {
        return Err(ApiError::bad_request("metadata.uid must be a UUID"));
    }
    if meta::field(&object, "creationTimestamp").is_empty() {
        return Err(ApiError::bad_request("metadata.creationTimestamp is missing"));
    }
    // Controllers add to the generation.
    if object["metadata"]["generation"].as_u64().is_some_and(|generation| generation > i64::MAX as u64 / 2) {
        return Err(ApiError::bad_request("metadata.generation is too large"));
    }
    meta::metadata_mut(&mut object).remove("resourceVersion");
    Ok(object)
}

/// Whether `text` is a UUID in its usual form, with hyphens.
pub(super) fn is_uid(text: &str) -> bool {
    text.len() == 36 && uuid::Uuid::try_parse(text).is_ok()
}
