//! Default CRDs: custom kinds that every tenant cluster serves without storing a CustomResourceDefinition.
//!
//! They are compiled once and shared. They do not appear in the list of CRDs, so a tenant can create a CRD of the same
//! name. That CRD then defines the kind in its cluster. It keeps the existing objects, because both use the same keys.
//!
//! A *watched CRD* defines its kind only for lists and watches across all clusters. They return the objects of the
//! tenants' own CRDs of that name.

use super::encoding::Stored;
use super::kinds::Kind;
use super::logical_clusters::{LogicalClusterKind, LogicalClusterRecord};
use super::{Storage, keys, meta};
use apimachinery::builtin::apiextensions::{self, accept_names};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use std::sync::Arc;
use store::KeyRange;

/// A default or watched CRD, which has one version.
#[derive(Debug)]
pub(crate) struct DefaultCrd {
    pub(crate) kind: Arc<Kind>,
    /// The CRD in the storage encoding.
    pub(crate) encoded: Bytes,
}

impl DefaultCrd {
    /// The `<group>/<resource>` that the CRD defines.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.kind.gvk.group, self.kind.names.plural)
    }
}

impl Storage {
    /// Compiles the default CRDs. The compilation counts toward the executor's limit for `cluster_record`.
    pub(crate) async fn set_default_crds(
        &self,
        cluster_record: &LogicalClusterRecord,
        crds: Vec<Value>,
    ) -> Result<(), ApiError> {
        let compiled = self.compile_unstored_crds(cluster_record, crds).await?;
        self.0.default_crds.set(compiled).map_err(|_| ApiError::bad_request("the default CRDs are already set"))
    }

    /// Like [`Self::set_default_crds`], for the watched CRDs.
    pub(crate) async fn set_watched_crds(
        &self,
        cluster_record: &LogicalClusterRecord,
        crds: Vec<Value>,
    ) -> Result<(), ApiError> {
        let compiled = self.compile_unstored_crds(cluster_record, crds).await?;
        self.0.watched_crds.set(compiled).map_err(|_| ApiError::bad_request("the watched CRDs are already set"))
    }

    async fn compile_unstored_crds(
        &self,
        cluster_record: &LogicalClusterRecord,
        crds: Vec<Value>,
    ) -> Result<Vec<DefaultCrd>, ApiError> {
        let resource = GroupResource { group: apiextensions::GROUP.into(), resource: apiextensions::PLURAL.into() };
        let crd_kind = self.definitions().resource(&resource);
        let crd_kind = crd_kind.ok_or_else(|| ApiError::bad_request("the server does not serve CRDs"))?;
        let mut compiled = Vec::with_capacity(crds.len());
        for mut crd in crds {
            crd_kind.apply_defaults(&mut crd);
            accept_names(&mut crd, &[], &meta::rfc3339(meta::now()));
            let encoded = crd_kind.encode(&crd).bytes();
            match &self.kinds_of_crd(cluster_record, Stored::decode(&encoded)?).await?[..] {
                [kind] if self.definitions().resource(kind.resource()).is_none() => {
                    compiled.push(DefaultCrd { kind: Arc::clone(kind), encoded });
                }
                _ => {
                    return Err(ApiError::bad_request(format!(
                        "the default CRD {:?} must serve exactly one version of a kind that is not registered",
                        meta::field(&crd, "name")
                    )));
                }
            }
        }
        Ok(compiled)
    }

    pub(crate) fn default_crds(&self) -> &[DefaultCrd] {
        self.0.default_crds.get().map_or(&[], Vec::as_slice)
    }

    /// Finds the kind of a default CRD.
    pub(crate) fn default_kind(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        find_kind(self.default_crds(), group, version, resource)
    }

    /// Finds the kind of a default or watched CRD, for a list across all clusters. The list also has the objects of the
    /// tenants' own CRDs of that name.
    pub(crate) fn wildcard_kind(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        let watched = || find_kind(self.0.watched_crds.get()?, group, version, resource);
        self.default_kind(group, version, resource).or_else(watched)
    }

    /// Whether the server's controllers reconcile a custom kind. A tenant that replaces a default CRD brings its own
    /// operator.
    pub(crate) fn reconciles(&self, kind: &Kind) -> bool {
        let is_default = self.default_crds().iter().any(|crd| Arc::ptr_eq(crd.kind.definition(), kind.definition()));
        is_default || self.0.watched_crds.get().into_iter().flatten().any(|crd| crd.kind.resource() == kind.resource())
    }

    /// Appends the default kinds that a cluster's custom `kinds` do not replace. They come last, so that kubectl
    /// resolves an ambiguous short name such as `es` to the tenant's own kind.
    pub(crate) fn append_default_kinds(&self, cluster_record: &LogicalClusterRecord, kinds: &mut Vec<Arc<Kind>>) {
        if cluster_record.kind != LogicalClusterKind::Cluster {
            return;
        }
        for DefaultCrd { kind, .. } in self.default_crds() {
            if !kinds.iter().any(|existing| existing.resource() == kind.resource()) {
                kinds.push(Arc::clone(kind));
            }
        }
    }

    /// The key ranges of a cluster's objects of the default kinds.
    pub(crate) fn default_ranges(&self, cluster: &str) -> impl Iterator<Item = KeyRange> {
        let resources = self.default_crds().iter().map(|crd| crd.kind.storage_resource());
        resources.map(move |resource| KeyRange::prefix(keys::cluster_prefix(resource, cluster, None)))
    }
}

fn find_kind<'a>(crds: &'a [DefaultCrd], group: &str, version: &str, resource: &str) -> Option<&'a Arc<Kind>> {
    let mut kinds = crds.iter().map(|crd| &crd.kind);
    kinds.find(|kind| kind.gvk.group == group && kind.gvk.version == version && kind.names.plural == resource)
}
