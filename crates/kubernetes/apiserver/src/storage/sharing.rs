//! The records behind APIExports and APIBindings, and the kinds that bindings add to a logical cluster.
//!
//! An APIExport in a *provider* cluster offers resources, and an APIBinding in a *consumer* cluster serves them. The
//! registry derives these keys from those objects, in the transaction that writes them:
//!
//! | Key | Value |
//! | --- | --- |
//! | `apis/exports/<identity>/record` | An [`ExportRecord`] |
//! | `apis/exports/<identity>/schemas/<plural>.<group>` | The resource's current schema, as a CRD |
//! | `apis/pending/<identity>` | Empty. Exists until the export's bindings have been updated |
//! | `apis/clusters/<cluster>/bindings` | The cluster's [`Bindings`] |
//! | `apis/clusters/<cluster>/created` | Empty. Rewritten whenever an object of a bound kind is created |
//!
//! An export's keys are not purged with its provider, so consumers keep their objects. Those objects have the same keys
//! as the objects of a CRD. At most one CRD or binding defines a resource in a cluster.

pub(crate) mod grants;
pub(crate) mod view;

use super::custom_kinds::CustomKinds;
use super::encoding::Stored;
use super::kinds::Kind;
use super::{LogicalClusterRecord, Storage, keys, store_error};
use api::kcp::apis::PermissionClaim;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use grants::Grant;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Condition, Entry, KeyRange, Op};

/// The group under which the kinds of `apis.kcp.io` are stored, apart from the objects of a tenant's CRD in that group.
pub(crate) const INTERNAL_GROUP: &str = "apis.kcp.io.internal.socialweb.computer";
pub(crate) const BINDINGS: &str = "apibindings";
pub(crate) const EXPORTS: &str = "apiexports";
pub(crate) const SCHEMAS: &str = "apiresourceschemas";
/// In the digest of an exported schema, this character precedes the export's identity.
pub(crate) const IDENTITY_SEPARATOR: char = '@';

/// The storage resource of a kind of `apis.kcp.io`.
pub(crate) fn internal(plural: &str) -> GroupResource {
    GroupResource { group: INTERNAL_GROUP.into(), resource: plural.into() }
}

/// Parses `<plural>.<group>`, or the plural of a core resource.
pub(crate) fn parse_resource(name: &str) -> GroupResource {
    let (resource, group) = name.split_once('.').unwrap_or((name, ""));
    GroupResource { group: group.into(), resource: resource.into() }
}

/// The identity of an export. No other cluster gets the name of its provider, so none can obtain it.
pub(crate) fn identity(cluster: &str, export: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, format!("{cluster}/{export}").as_bytes());
    digest
        .as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|n| char::from_digit(n.into(), 16))
        .collect()
}

pub(crate) fn export_prefix(identity: &str) -> String {
    KeyKind::Export.key(&format!("{identity}/"))
}

pub(crate) fn export_key(identity: &str) -> Bytes {
    format!("{}record", export_prefix(identity)).into()
}

pub(crate) fn schema_key(identity: &str, resource: &str) -> Bytes {
    format!("{}schemas/{resource}", export_prefix(identity)).into()
}

pub(crate) fn bindings_key(cluster: &str) -> Bytes {
    KeyKind::Bindings.key(cluster).into()
}

pub(crate) fn created_key(cluster: &str) -> Bytes {
    KeyKind::BoundCreation.key(cluster).into()
}

/// The operation that schedules an update of an export's bindings.
pub(crate) fn pending_op(identity: &str) -> Op {
    Op::Put { key: KeyKind::PendingExport.key(identity).into(), value: Bytes::new() }
}

pub(crate) fn encode(record: &impl Serialize) -> Result<Bytes, ApiError> {
    serde_json::to_vec(record).map(Bytes::from).map_err(ApiError::internal)
}

pub(crate) fn decode<T: DeserializeOwned>(entry: &Entry) -> Result<T, ApiError> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        tracing::error!(%error, key = %String::from_utf8_lossy(&entry.key), "an API sharing record is corrupt");
        ApiError::internal("an API sharing record is corrupt")
    })
}

/// The parts of an APIExport that its consumers need.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ExportRecord {
    /// The provider's logical cluster.
    pub(crate) cluster: String,
    pub(crate) name: String,
    /// Whether the APIExport is gone. The record stays as long as a binding refers to it.
    pub(crate) deleted: bool,
    /// By `<plural>.<group>`.
    pub(crate) resources: BTreeMap<String, ExportedResource>,
    pub(crate) claims: Vec<PermissionClaim>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExportedResource {
    pub(crate) schema_name: String,
    pub(crate) schema_uid: String,
    pub(crate) schema_bytes: usize,
    pub(crate) kind: String,
    pub(crate) namespaced: bool,
    /// All names that must be unique in the API group: plural, singular, short names and kinds.
    pub(crate) names: Vec<String>,
    pub(crate) storage_versions: BTreeSet<String>,
    /// Whether the export no longer lists the resource. Consumers that have objects of it still serve it.
    pub(crate) withdrawn: bool,
}

/// An [`ExportRecord`] as it was read from the store.
#[derive(Debug)]
pub(crate) struct StoredExport {
    pub(crate) identity: String,
    pub(crate) record: ExportRecord,
    pub(crate) revision: store::Revision,
}

impl StoredExport {
    /// The transaction condition that the record has not changed.
    pub(crate) fn condition(&self) -> (Bytes, Condition) {
        (export_key(&self.identity), Condition::ModifiedAt(self.revision))
    }
}

/// The bindings of one cluster, by the name of their APIBinding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bindings(pub(crate) BTreeMap<String, Binding>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binding {
    pub(crate) identity: String,
    /// The resources that the cluster serves, as `<plural>.<group>`.
    pub(crate) resources: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) claims: Vec<AcceptedClaim>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AcceptedClaim {
    /// The storage resource, as `<plural>.<group>`.
    pub(crate) resource: String,
    /// The export that must define the resource. Empty for a built-in kind.
    pub(crate) identity: String,
    pub(crate) grant: Grant,
}

impl Bindings {
    pub(crate) fn decode(entry: Option<&Entry>) -> Result<Self, ApiError> {
        Ok(entry.map(decode).transpose()?.unwrap_or_default())
    }

    /// The identity of the export that defines `<plural>.<group>` in the cluster.
    fn identity_of(&self, resource: &str) -> Option<&str> {
        self.0.values().find(|binding| binding.resources.contains(resource)).map(|binding| binding.identity.as_str())
    }

    /// All grants, by storage resource and by the identity of the export that receives the grant.
    pub(crate) fn grants(&self) -> BTreeMap<(GroupResource, &str), Grant> {
        let mut grants = BTreeMap::new();
        for (name, binding) in &self.0 {
            let identity = binding.identity.as_str();
            let is_in_effect = |claim: &&AcceptedClaim| {
                claim.identity.is_empty() || self.identity_of(&claim.resource) == Some(&claim.identity)
            };
            for claim in binding.claims.iter().filter(is_in_effect) {
                grants.insert((parse_resource(&claim.resource), identity), claim.grant.clone());
            }
            for resource in &binding.resources {
                grants.insert((parse_resource(resource), identity), Grant::everything());
            }
            grants.insert((internal(BINDINGS), identity), Grant::read_one(name));
        }
        grants
    }

    /// The operations that replace `old` with these bindings, including their grants.
    pub(crate) fn ops(&self, old: &Self, cluster: &str) -> Result<Vec<Op>, ApiError> {
        if self == old {
            return Ok(Vec::new());
        }
        let key = bindings_key(cluster);
        let mut ops = vec![if self.0.is_empty() { Op::Delete { key } } else { Op::Put { key, value: encode(self)? } }];
        let (before, after) = (old.grants(), self.grants());
        for (resource, identity) in before.keys().filter(|key| !after.contains_key(*key)) {
            ops.push(Op::Delete { key: grants::key(resource, cluster, identity) });
        }
        for ((resource, identity), grant) in after.iter().filter(|(key, grant)| before.get(*key) != Some(*grant)) {
            ops.push(Op::Put { key: grants::key(resource, cluster, identity), value: grant.encode()? });
        }
        Ok(ops)
    }
}

impl Kind {
    /// The identity of the export that defines the kind, if one does.
    pub(crate) fn export_identity(&self) -> Option<&str> {
        self.schema_id().split_once(IDENTITY_SEPARATOR)?.1.split('/').next()
    }
}

impl Storage {
    /// The storage version of a kind of `apis.kcp.io`, or `None` if the server does not have those kinds.
    pub(crate) fn sharing_kind(&self, plural: &str) -> Option<&Arc<Kind>> {
        self.definitions().resource(&internal(plural))
    }

    pub(crate) async fn export(&self, identity: &str) -> Result<Option<StoredExport>, ApiError> {
        let Some(entry) = self.store().get(&export_key(identity), None).await.map_err(store_error)? else {
            return Ok(None);
        };
        Ok(Some(StoredExport { identity: identity.to_owned(), record: decode(&entry)?, revision: entry.modified }))
    }

    pub(crate) async fn bindings(&self, cluster: &str) -> Result<Bindings, ApiError> {
        Bindings::decode(self.store().get(&bindings_key(cluster), None).await.map_err(store_error)?.as_ref())
    }

    /// Compiles an export's schema for `<plural>.<group>`. All consumers share the result. The compilation counts
    /// toward the executor's limit for `cluster_record`.
    pub(crate) async fn exported_versions(
        &self,
        cluster_record: &LogicalClusterRecord,
        identity: &str,
        resource: &str,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        match self.store().get(&schema_key(identity, resource), None).await.map_err(store_error)? {
            Some(entry) => self.compile_crd(cluster_record, Stored::decode(&entry.value)?).await,
            None => Ok(None),
        }
    }

    /// The versions of `<plural>.<group>`, if a binding of the cluster serves it.
    pub(super) async fn bound_versions(
        &self,
        cluster_record: &LogicalClusterRecord,
        resource: &str,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        match self.bindings(&cluster_record.name).await?.identity_of(resource) {
            Some(identity) => self.exported_versions(cluster_record, identity, resource).await,
            None => Ok(None),
        }
    }

    /// All resources that the cluster's bindings serve.
    pub(super) async fn bound_kinds(
        &self,
        cluster_record: &LogicalClusterRecord,
    ) -> Result<Vec<Arc<CustomKinds>>, ApiError> {
        let mut kinds = Vec::new();
        for binding in self.bindings(&cluster_record.name).await?.0.values() {
            for resource in &binding.resources {
                kinds.extend(self.exported_versions(cluster_record, &binding.identity, resource).await?);
            }
        }
        Ok(kinds)
    }

    /// The key ranges of a cluster's grants, and of its objects of bound kinds.
    pub(super) async fn bound_ranges(&self, cluster: &str) -> Result<Vec<KeyRange>, ApiError> {
        let bindings = self.bindings(cluster).await?;
        let resources = bindings.0.values().flat_map(|binding| &binding.resources);
        let objects =
            resources.map(|name| KeyRange::prefix(keys::cluster_prefix(&parse_resource(name), cluster, None)));
        let grants =
            bindings.grants().into_keys().map(|(resource, id)| KeyRange::key(grants::key(&resource, cluster, id)));
        Ok(objects.chain(grants).collect())
    }

    pub(crate) async fn count_objects(&self, resource: &GroupResource, cluster: &str) -> Result<usize, ApiError> {
        let range = KeyRange::prefix(keys::cluster_prefix(resource, cluster, None));
        self.store().count(&range, None).await.map_err(store_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_on_an_exported_resource_applies_only_while_that_export_defines_it() {
        let binding = |identity: &str| Binding {
            identity: identity.into(),
            resources: ["hats.shop.example".to_owned()].into(),
            claims: Vec::new(),
        };
        let claim =
            AcceptedClaim { resource: "hats.shop.example".into(), identity: "a".into(), grant: Grant::everything() };
        let claimant = Binding { identity: "c".into(), resources: BTreeSet::new(), claims: vec![claim] };
        for (identity, is_granted) in [("a", true), ("b", false)] {
            let bindings = Bindings([("hats".into(), binding(identity)), ("audit".into(), claimant.clone())].into());
            assert_eq!(bindings.grants().contains_key(&(parse_resource("hats.shop.example"), "c")), is_granted);
        }
    }
}
