//! Creates the exports and bindings of a copied cluster.
//!
//! A copied APIExport is a new export with its own identity. A copied APIBinding is authorized and bound again, as if
//! the new cluster had created it, so an archive cannot forge a binding.

use super::staging::NewCluster;
use super::{ClusterContent, ObjectPath};
use crate::registry::sharing::binder::{Consumer, TakenNames, over_limit, refusal};
use crate::registry::sharing::exports::{self, ENDPOINT_SLICES, MAX_EXPORTS_IN_ACCOUNT_CLUSTER};
use crate::registry::sharing::{budget, spec};
use crate::storage::encoding::{Object, Stored};
use crate::storage::sharing::{self, BINDINGS, Bindings, EXPORTS, INTERNAL_GROUP, SCHEMAS, StoredExport};
use crate::storage::{Storage, meta};
use api::kcp::apis::APIBindingSpec;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use store::{Op, Revision, Txn};

/// Whether a path names an APIBinding.
pub(super) fn is_binding(path: &str) -> bool {
    ObjectPath::parse(path).is_some_and(|path| path.group_and_resource() == (INTERNAL_GROUP, BINDINGS))
}

/// The resources in the status of an APIBinding, as `<plural>.<group>`.
fn bound_resources(binding: &Value) -> BTreeSet<String> {
    let resources = binding["status"]["boundResources"].as_array().into_iter().flatten();
    resources
        .map(|bound| format!("{}.{}", meta::string_field(bound, "resource"), meta::string_field(bound, "group")))
        .collect()
}

/// If the object at `path` is an APIBinding, returns the kinds in its status as `<group>/<plural>`.
pub(super) fn listed_kinds(path: ObjectPath<'_>, object: &Value) -> Vec<String> {
    if path.group_and_resource() != (INTERNAL_GROUP, BINDINGS) {
        return Vec::new();
    }
    bound_resources(object).iter().map(|resource| kind_path(resource)).collect()
}

/// Converts `<plural>.<group>` to `<group>/<plural>`.
fn kind_path(resource: &str) -> String {
    let resource = sharing::parse_resource(resource);
    format!("{}/{}", resource.group, resource.resource)
}

impl ClusterContent {
    /// The paths and values of the objects of `<group>/<plural>`.
    fn of_kind(&self, kind: &str) -> impl Iterator<Item = (&String, Object)> + use<'_> {
        let prefix = format!("{kind}/");
        let entries = self.objects.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let entries = entries.take_while(move |(path, _)| path.starts_with(&prefix));
        entries.filter_map(|(path, value)| Some((path, Stored::decode(value).ok()?.object()?)))
    }

    /// The objects of a kind of `apis.kcp.io`.
    fn sharing_objects(&self, plural: &str) -> Result<Vec<Value>, ApiError> {
        self.of_kind(&format!("{INTERNAL_GROUP}/{plural}")).map(|(_, object)| object.parse()).collect()
    }

    fn replace(&mut self, storage: &Storage, plural: &str, object: &Value) {
        let path = format!("{INTERNAL_GROUP}/{plural}/_/{}", meta::field(object, "name"));
        self.objects.extend(storage.sharing_kind(plural).map(|kind| (path, kind.encode(object).bytes())));
    }

    /// The kinds that the APIBindings serve according to their status, as `<group>/<plural>`.
    pub(super) fn bound_kinds(&self) -> Result<BTreeSet<String>, ApiError> {
        Ok(self.sharing_objects(BINDINGS)?.iter().flat_map(bound_resources).map(|name| kind_path(&name)).collect())
    }
}

impl NewCluster {
    /// Updates the objects of `apis.kcp.io` for the new cluster. Returns the keys to stage, and the part of the
    /// publishing transaction that reveals the objects to their providers and charges the exports to the account.
    pub(super) async fn derive_sharing(&mut self) -> Result<(Vec<(Bytes, Bytes)>, Txn), ApiError> {
        let (registry, cluster) = (self.registry.clone(), self.record.name.clone());
        let (mut staged, mut publishing, mut consumer) = (Vec::new(), Txn::default(), Consumer::default());
        let own_exports = self.derive_exports(&mut staged, &mut publishing).await?;
        let records: Vec<_> = own_exports.values().map(|export| &export.record).collect();
        publishing.ops.extend(budget::charge(registry.storage(), &cluster, &records).await?);
        let bindings = self.content.sharing_objects(BINDINGS)?;
        let Some(kind) = registry.storage().sharing_kind(BINDINGS).filter(|_| !bindings.is_empty()) else {
            return Ok((staged, publishing));
        };
        for (_, crd) in self.content.of_kind(super::CRDS) {
            consumer.taken.push(TakenNames::of_crd(&crd.parse()?));
        }
        for mut object in bindings {
            let (name, spec) = (meta::field(&object, "name").to_owned(), spec::<APIBindingSpec>(kind, &object)?);
            let reference = &spec.reference.export;
            let other;
            let export = match own_exports.get(&reference.name).filter(|_| reference.path.is_empty()) {
                Some(export) => export,
                None => {
                    other = registry.bindable_export(&cluster, None, reference).await.map_err(|error| ApiError {
                        message: format!("cannot copy the APIBinding {name:?}: {}", error.message),
                        ..error
                    })?;
                    publishing.conditions.push(other.condition());
                    &other
                }
            };
            let has_objects = |resource: &String| self.content.of_kind(&kind_path(resource)).next().is_some();
            consumer.occupied = export.record.resources.keys().filter(|key| has_objects(key)).cloned().collect();
            consumer.inherited = bound_resources(&object).into_iter().filter(has_objects).collect();
            object["status"] = Value::Null;
            let conflicts = consumer.bind(registry.storage(), export, &spec, &mut object)?;
            for resource in &consumer.inherited {
                let exported = export
                    .record
                    .resources
                    .get(resource)
                    .filter(|_| consumer.bindings.0[&name].resources.contains(resource));
                let has_scope = |path: &str, namespaced| {
                    ObjectPath::parse(path).is_some_and(|path| path.namespace_and_name().0.is_some() == namespaced)
                };
                let mut objects = self.content.of_kind(&kind_path(resource));
                if !exported.is_some_and(|exported| objects.all(|(path, _)| has_scope(path, exported.namespaced))) {
                    let cause = conflicts.first().map_or("the APIExport does not define them", String::as_str);
                    return Err(refusal(&name, &format!("cannot copy the objects of {resource}: {cause}")));
                }
            }
            if consumer.is_over_limit() {
                return Err(refusal(&name, &over_limit()));
            }
            self.content.replace(registry.storage(), BINDINGS, &object);
        }
        // A purge finds the objects of bound kinds through the record of the bindings, so that is staged with them.
        for op in consumer.bindings.ops(&Bindings::default(), &cluster)? {
            match op {
                Op::Put { key, value } if key == sharing::bindings_key(&cluster) => staged.push((key, value)),
                grant => publishing.ops.push(grant),
            }
        }
        Ok((staged, publishing))
    }

    /// Appends the records and schemas of the cluster's exports to `staged`, and returns the exports by name.
    async fn derive_exports(
        &mut self,
        staged: &mut Vec<(Bytes, Bytes)>,
        publishing: &mut Txn,
    ) -> Result<BTreeMap<String, StoredExport>, ApiError> {
        let (storage, cluster, mut derived) = (self.registry.storage(), &self.record.name, BTreeMap::new());
        let Some(kind) = storage.sharing_kind(EXPORTS) else { return Ok(derived) };
        let schemas = self.content.sharing_objects(SCHEMAS)?.into_iter();
        let schemas = schemas.map(|schema| (meta::field(&schema, "name").to_owned(), schema)).collect();
        for mut object in self.content.sharing_objects(EXPORTS)? {
            let name = meta::field(&object, "name").to_owned();
            if derived.len() >= MAX_EXPORTS_IN_ACCOUNT_CLUSTER && api::account::owning_account(cluster).is_some() {
                return Err(exports::too_many_exports(&name));
            }
            let identity = sharing::identity(cluster, &name);
            // After a restore in place, an export has its former identity, and its consumers need an update.
            let previous = storage.export(&identity).await?.map(|export| export.record);
            if previous.is_some() {
                publishing.ops.push(sharing::pending_op(&identity));
            }
            let (record, crds) =
                exports::build_record(storage, cluster, &name, spec(kind, &object)?, &schemas, previous)?;
            staged.push((sharing::export_key(&identity), sharing::encode(&record)?));
            staged.extend(crds);
            exports::set_status(storage, cluster, None, &mut object);
            self.content.replace(storage, EXPORTS, &object);
            derived.insert(name, StoredExport { identity, record, revision: Revision(0) });
        }
        for mut slice in self.content.sharing_objects(ENDPOINT_SLICES)? {
            exports::set_slice_status(storage, cluster, &mut slice);
            self.content.replace(storage, ENDPOINT_SLICES, &slice);
        }
        Ok(derived)
    }
}
