//! The kinds that CustomResourceDefinitions (CRDs) define.
//!
//! A CRD is compiled on first use and cached by its digest, so clusters with identical CRDs share the result.

pub(crate) use super::compile::CustomKinds;

use super::encoding::Stored;
use super::kinds::{Definitions, Kind};
use super::logical_clusters::{LogicalClusterKind, LogicalClusterRecord};
use super::{Storage, keys, meta, store_error};
use crate::cache::compiled::Compiled as _;
use apimachinery::builtin::apiextensions::{self, is_established};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;
use store::{KeyRange, RangeOptions};

/// The name of a field in the stored header. For a CRD, it holds the CRD's [`digest`]. For a custom resource, it
/// identifies the schema with which the object was written.
pub(crate) const DIGEST_FIELD: &str = "digest";

/// Maximum memory of the CRDs beyond its account's budget that a listing of a cluster's kinds may hold.
const MAX_UNCHARGED_BYTES: usize = 16 << 20;

/// A hash of the parts of a CRD that determine its kinds. Empty until the CRD is established.
pub(crate) fn digest(definition: &Value) -> String {
    if !is_established(definition) {
        return String::new();
    }
    let terminating = meta::is_deleting(definition);
    let content = json!([definition["spec"], definition["status"]["acceptedNames"], terminating]).to_string();
    let digest = ring::digest::digest(&ring::digest::SHA256, content.as_bytes());
    data_encoding::HEXLOWER.encode(&digest.as_ref()[..16])
}

impl Storage {
    pub(crate) fn crd_kind(&self) -> Option<&Arc<Kind>> {
        let resource = GroupResource { group: apiextensions::GROUP.into(), resource: apiextensions::PLURAL.into() };
        self.definitions().resource(&resource)
    }

    /// Finds a kind that a cluster serves: one that was registered at startup, or else one from a CRD or a binding.
    pub(crate) async fn kind(
        &self,
        cluster_record: &LogicalClusterRecord,
        group: &str,
        version: &str,
        resource: &str,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        let registered = self.definitions().find_including_workspace_kinds(group, version, resource);
        let registered = registered.filter(|kind| kind.gvk.group == group);
        let served = registered.filter(|kind| kind.is_served_in(cluster_record.kind));
        // The deletion of a workspace relies on listing its Workspaces, so nothing can replace that kind.
        if registered.is_some_and(|kind| !kind.has_internal_group()) || served.is_some() && group == api::TENANCY_GROUP
        {
            return Ok(served.cloned());
        }
        let versions = self.custom_versions(cluster_record, group, resource).await?;
        // A cluster's own CRD replaces a kcp kind of the same name.
        if versions.is_none() && served.is_some() {
            return Ok(served.cloned());
        }
        if versions.is_none() && cluster_record.kind == LogicalClusterKind::Cluster {
            return Ok(self.default_kind(group, version, resource).cloned());
        }
        Ok(versions.and_then(|crd| crd.kinds.iter().find(|kind| kind.gvk.version == version).cloned()))
    }

    /// Loads and compiles the CRD or the bound resource `<resource>.<group>`.
    async fn custom_versions(
        &self,
        cluster_record: &LogicalClusterRecord,
        group: &str,
        resource: &str,
    ) -> Result<Option<Arc<CustomKinds>>, ApiError> {
        let Some(crd_kind) = self.crd_kind().filter(|_| !group.is_empty()) else { return Ok(None) };
        let name = format!("{resource}.{group}");
        let key = keys::object(crd_kind.storage_resource(), &cluster_record.name, None, &name);
        match self.store().get(&key, None).await.map_err(store_error)? {
            Some(entry) => self.compile_crd(cluster_record, Stored::decode(&entry.value)?).await,
            // Boxed, so that the futures of all other requests stay small.
            None => Box::pin(self.bound_versions(cluster_record, &name)).await,
        }
    }

    /// Returns the other groups and versions in which a cluster serves the objects of `kind`.
    pub(crate) async fn equivalent_kinds(
        &self,
        cluster_record: &LogicalClusterRecord,
        kind: &Kind,
    ) -> Result<Vec<Arc<Kind>>, ApiError> {
        let is_other =
            |other: &&Arc<Kind>| other.storage_resource() == kind.storage_resource() && other.gvk != kind.gvk;
        if self.definitions().resource(kind.internal_resource()).is_some() {
            return Ok(self.definitions().served_in(cluster_record.kind).filter(is_other).cloned().collect());
        }
        let versions = self.custom_versions(cluster_record, &kind.gvk.group, &kind.names.plural).await?;
        Ok(versions.map(|crd| crd.kinds.iter().filter(is_other).cloned().collect()).unwrap_or_default())
    }

    /// Returns all custom kinds of a cluster, including the bound ones, and the concatenated digests of their CRDs.
    ///
    /// The kinds that do not fit into the account's budget have no schema, so that discovery and deletion keep working.
    pub(crate) async fn custom_kinds(
        &self,
        cluster_record: &LogicalClusterRecord,
    ) -> Result<(Vec<Arc<Kind>>, String), ApiError> {
        let Some(crd_kind) = self.crd_kind() else { return Ok(Default::default()) };
        let range = KeyRange::prefix(keys::cluster_prefix(crd_kind.storage_resource(), &cluster_record.name, None));
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let (mut kinds, mut digest) = (Vec::new(), String::new());
        let mut uncharged_bytes = None;
        for entry in found.entries.iter().filter(|entry| keys::is_well_formed(&entry.key)) {
            let stored = Stored::decode(&entry.value)?;
            let crd = match uncharged_bytes {
                None => self.compile_crd(cluster_record, stored).await?,
                Some(_) => self.compile_without_schemas(cluster_record, stored).await?,
            };
            let Some(crd) = crd else { continue };
            if !crd.footprint().is_charged() {
                // The first such CRD is the account's uncharged cache entry, and is not counted.
                uncharged_bytes = Some(uncharged_bytes.map_or(0, |bytes: usize| bytes + crd.footprint().bytes()));
                if uncharged_bytes > Some(MAX_UNCHARGED_BYTES) {
                    self.compiled().charge(&cluster_record.name, crd.footprint())?;
                }
            }
            kinds.extend(crd.kinds.iter().cloned());
            digest.push_str(&crd.digest);
        }
        for bound in Box::pin(self.bound_kinds(cluster_record)).await? {
            kinds.extend(bound.kinds.iter().cloned());
            digest.push_str(&bound.digest);
        }
        Ok((kinds, digest))
    }

    /// Returns the served kinds of a CRD that need not be stored yet.
    pub(crate) async fn kinds_of_crd(
        &self,
        cluster_record: &LogicalClusterRecord,
        crd: Stored,
    ) -> Result<Vec<Arc<Kind>>, ApiError> {
        Ok(self.compile_crd(cluster_record, crd).await?.map(|crd| crd.kinds.clone()).unwrap_or_default())
    }

    /// The key ranges of a cluster's custom resources, and of the grants of its bindings.
    pub(crate) async fn custom_ranges(&self, cluster: &str) -> Result<Vec<KeyRange>, ApiError> {
        let Some(crd_kind) = self.crd_kind() else { return Ok(Vec::new()) };
        let prefix = keys::cluster_prefix(crd_kind.storage_resource(), cluster, None);
        let range = KeyRange::prefix(prefix.clone());
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let range_of = |key: &[u8]| {
            let relative = std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?;
            let (resource, group) = relative.split_once('/')?.1.split_once('.')?;
            let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
            Some(KeyRange::prefix(keys::cluster_prefix(&resource, cluster, None)))
        };
        let mut ranges = self.bound_ranges(cluster).await?;
        ranges.extend(found.entries.iter().filter_map(|entry| range_of(&entry.key)));
        Ok(ranges)
    }
}

/// Whether a key belongs to a custom resource.
pub(crate) fn is_custom(definitions: &Definitions, key: &[u8]) -> bool {
    let Some(mut parts) = std::str::from_utf8(key).ok().and_then(|key| key.strip_prefix("r/")).map(|k| k.split('/'))
    else {
        return false;
    };
    let (Some(group), Some(resource)) = (parts.next(), parts.next()) else { return false };
    if resource.ends_with(super::sharing::grants::RESOURCE_SUFFIX) {
        return false;
    }
    let group = if group == "core" { "" } else { group };
    definitions.resource(&GroupResource { group: group.to_owned(), resource: resource.to_owned() }).is_none()
}

pub(crate) fn is_crd(resource: &GroupResource) -> bool {
    resource.group == apiextensions::GROUP && resource.resource == apiextensions::PLURAL
}
