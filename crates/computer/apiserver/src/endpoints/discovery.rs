//! Builds and caches the discovery and OpenAPI documents.
//!
//! Two document sets are built at startup: one for all workspaces and one for all clusters. A cluster with CRDs gets
//! its set on demand. Clusters with identical CRDs share a set, and unused sets are evicted.
//!
//! A *workspace* is an API endpoint through which clusters are managed. It needs its own documents because it serves
//! kinds, such as Cluster, that ordinary clusters do not.

mod documents;
#[cfg(test)]
mod tests;

pub(crate) use documents::Document;

use crate::cache::IdleCache;
use crate::registry::Registry;
use crate::storage::{LogicalClusterKind, LogicalClusterRecord};
use apimachinery::definition::{Audience, ConnectSubresource, GroupResource, ResourceDefinition};
use apimachinery::openapi::OpenApi;
use apimachinery::status::ApiError;
use documents::Documents;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of cached document sets for clusters with CRDs.
const MAX_CUSTOM_SETS: usize = 100;
const CUSTOM_SET_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Connect subresources that the registry itself serves.
const REGISTRY_SUBRESOURCES: [&str; 3] = ["binding", "eviction", "finalize"];

/// The discovery and OpenAPI documents for one set of kinds.
#[derive(Debug)]
pub(crate) struct ApiDocuments {
    pub(crate) documents: Documents,
    pub(crate) openapi: Arc<OpenApi>,
    definitions: Vec<Arc<ResourceDefinition>>,
}

impl ApiDocuments {
    fn new(definitions: Vec<Arc<ResourceDefinition>>) -> Self {
        let components = apimachinery::builtin::components();
        let components: BTreeMap<_, _> =
            components.iter().map(|(name, schema)| (name.clone(), Arc::clone(schema))).collect();
        Self {
            documents: Documents::new(&definitions),
            openapi: Arc::new(OpenApi::with_components(definitions.clone(), components)),
            definitions,
        }
    }

    /// Builds the documents for these kinds plus `custom`.
    fn with_custom_kinds(&self, custom: &[Arc<ResourceDefinition>]) -> Self {
        // A cluster's own CRD replaces a kcp kind of the same name.
        let is_kept = |built_in: &&Arc<ResourceDefinition>| {
            !custom
                .iter()
                .any(|kind| kind.gvk.group == built_in.gvk.group && kind.names.plural == built_in.names.plural)
        };
        let definitions: Vec<_> = self.definitions.iter().filter(is_kept).chain(custom).cloned().collect();
        if definitions.len() < self.definitions.len() + custom.len() {
            return Self::new(definitions);
        }
        Self {
            documents: Documents::new(&definitions),
            openapi: Arc::new(OpenApi::over(&self.openapi, custom.to_vec())),
            definitions,
        }
    }

    /// Whether this set contains the group version of an API path or an OpenAPI v3 path.
    pub(crate) fn serves(&self, path: &str) -> bool {
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let end = path.match_indices('/').nth(3).map_or(path.len(), |(offset, _)| offset);
        path.get(..end).is_some_and(|version| self.documents.get(version).is_some())
    }

    pub(crate) fn definition(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<ResourceDefinition>> {
        self.definitions.iter().find(|d| d.gvk.group == group && d.gvk.version == version && d.names.plural == resource)
    }
}

/// The document sets of all logical clusters.
#[derive(Debug)]
pub(crate) struct Catalog {
    workspaces: Arc<ApiDocuments>,
    clusters: Arc<ApiDocuments>,
    /// The sets of clusters with CRDs, keyed by the digests of the CRDs.
    custom: IdleCache<Arc<ApiDocuments>>,
}

impl Catalog {
    /// Builds the documents for `definitions`, omitting connect subresources that have no handler.
    pub(crate) fn new(
        definitions: &[ResourceDefinition],
        handled_subresources: &HashSet<(GroupResource, String)>,
    ) -> Self {
        let visible: Vec<Arc<ResourceDefinition>> = definitions
            .iter()
            .map(|definition| Arc::new(without_unhandled(definition, handled_subresources)))
            .collect();
        // `Audience::Every` marks the kinds that clusters serve as well as workspaces.
        let clusters = visible.iter().filter(|d| d.audience == Audience::Every).cloned().collect();
        let (workspaces, clusters) = (Arc::new(ApiDocuments::new(visible)), Arc::new(ApiDocuments::new(clusters)));
        Self { workspaces, clusters, custom: IdleCache::new(MAX_CUSTOM_SETS) }
    }

    /// The documents of a workspace or a cluster without CRDs.
    pub(crate) fn built_in(&self, is_workspace: bool) -> &Arc<ApiDocuments> {
        if is_workspace { &self.workspaces } else { &self.clusters }
    }

    /// The documents of a logical cluster, including its custom resources.
    pub(crate) async fn documents_for(
        &self,
        registry: &Registry,
        cluster_record: &LogicalClusterRecord,
    ) -> Result<Arc<ApiDocuments>, ApiError> {
        let is_workspace = cluster_record.kind == LogicalClusterKind::Workspace;
        let (mut kinds, digest) = registry.storage().custom_kinds(cluster_record).await?;
        registry.storage().append_default_kinds(cluster_record, &mut kinds);
        if kinds.is_empty() {
            return Ok(Arc::clone(self.built_in(is_workspace)));
        }
        let key = format!("{is_workspace}{digest}");
        if let Some(cached) = self.custom.get(&key) {
            return Ok(cached);
        }
        let custom: Vec<_> = kinds.iter().map(|kind| Arc::clone(kind.definition())).collect();
        let (built_in, input_bytes) =
            (Arc::clone(self.built_in(is_workspace)), kinds.iter().map(|kind| kind.crd_size_bytes()).sum());
        let documents = registry
            .storage()
            .executor()
            .run(&cluster_record.name, input_bytes, move || Arc::new(built_in.with_custom_kinds(&custom)))
            .await?;
        self.custom.insert(&key, Arc::clone(&documents));
        Ok(documents)
    }

    /// The documents of exactly these kinds, cached under `key`. Building them counts toward the executor's limit for
    /// `cluster`.
    pub(crate) async fn documents_of(
        &self,
        registry: &Registry,
        cluster: &str,
        key: &str,
        input_bytes: usize,
        definitions: Vec<Arc<ResourceDefinition>>,
    ) -> Result<Arc<ApiDocuments>, ApiError> {
        if let Some(cached) = self.custom.get(key) {
            return Ok(cached);
        }
        let build = move || Arc::new(ApiDocuments::new(definitions));
        let documents = registry.storage().executor().run(cluster, input_bytes, build).await?;
        self.custom.insert(key, Arc::clone(&documents));
        Ok(documents)
    }

    /// Evicts idle document sets.
    pub(crate) fn sweep(&self) {
        self.custom.sweep(CUSTOM_SET_IDLE_TIMEOUT);
    }
}

fn without_unhandled(
    definition: &ResourceDefinition,
    handled_subresources: &HashSet<(GroupResource, String)>,
) -> ResourceDefinition {
    let mut visible = definition.clone();
    let resource = definition.group_resource();
    visible.subresources.connect.retain(|ConnectSubresource { name, .. }| {
        REGISTRY_SUBRESOURCES.contains(&name.as_str())
            || definition.edit(name).is_some()
            || handled_subresources.contains(&(resource.clone(), name.clone()))
    });
    visible
}
