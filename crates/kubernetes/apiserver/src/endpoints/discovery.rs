//! Builds and caches the discovery and OpenAPI documents.
//!
//! Three document sets are built at startup: for `root`, for other workspaces and for clusters. A cluster with CRDs gets
//! its set on demand. Clusters with identical CRDs share a set, and unused sets are evicted.
//!
//! A *workspace* is an API endpoint through which clusters are managed. It needs its own documents because it serves
//! kinds, such as Cluster, that ordinary clusters do not.

mod documents;
#[cfg(test)]
mod tests;

pub(crate) use documents::Document;

use crate::cache::compiled::{Compiled, Footprint};
use crate::concurrency::offload;
use crate::registry::Registry;
use crate::request::ROOT_CLUSTER;
use crate::storage::{Kind, LogicalClusterKind, LogicalClusterRecord};
use apimachinery::definition::{Audience, ConnectSubresource, GroupResource, GroupVersionKind, ResourceDefinition};
use apimachinery::openapi::OpenApi;
use apimachinery::status::ApiError;
use documents::Documents;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of cached document sets for clusters with CRDs.
const MAX_CUSTOM_SETS: usize = 100;
const CUSTOM_SET_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The memory of the discovery documents per kind.
const DISCOVERY_BYTES_PER_KIND: usize = 2 << 10;
/// The memory of the OpenAPI documents for the built-in kinds, in all formats.
const BUILT_IN_OPENAPI_BYTES: usize = 8 << 20;
/// The memory of the OpenAPI paths of a custom kind, in all formats.
const OPENAPI_BYTES_PER_KIND: usize = 64 << 10;
/// The number of formats in which a schema is published.
const OPENAPI_FORMATS: usize = 3;

/// Connect subresources that the registry itself serves.
const REGISTRY_SUBRESOURCES: [&str; 3] = ["binding", "eviction", "finalize"];

/// The discovery and OpenAPI documents for one set of kinds.
#[derive(Debug)]
pub(crate) struct ApiDocuments {
    pub(crate) documents: Documents,
    pub(crate) openapi: Arc<OpenApi>,
    definitions: Vec<Arc<ResourceDefinition>>,
    /// The memory of `documents`.
    footprint: Footprint,
    /// The memory of `openapi`, which is charged on first use. Zero for a built-in set.
    openapi_footprint: Footprint,
    /// Keeps the charges for the schemas in `definitions`.
    _kinds: Vec<Arc<Kind>>,
}

impl Compiled for ApiDocuments {
    fn footprint(&self) -> &Footprint {
        &self.footprint
    }
}

impl ApiDocuments {
    /// `custom` is the range of `definitions` that come from the cluster's own CRDs and bindings.
    fn from_parts(
        definitions: Vec<Arc<ResourceDefinition>>,
        custom: Range<usize>,
        openapi: impl Into<Arc<OpenApi>>,
    ) -> Self {
        Self {
            documents: Documents::new(&definitions, &custom),
            openapi: openapi.into(),
            footprint: Footprint::new(definitions.len() * DISCOVERY_BYTES_PER_KIND),
            openapi_footprint: Footprint::default(),
            definitions,
            _kinds: Vec::new(),
        }
    }

    /// Prepares for a request of `cluster` for `path`.
    ///
    /// # Errors
    /// 429 if it needs OpenAPI documents that do not fit into the account's budget.
    pub(crate) async fn reserve_for(&self, registry: &Registry, cluster: &str, path: &str) -> Result<(), ApiError> {
        if !path.starts_with("/openapi/") || self.openapi_footprint.bytes() == 0 {
            return Ok(());
        }
        registry.storage().compiled().charge(cluster, &self.openapi_footprint)?;
        // Generating a document temporarily takes many times its size.
        offload::leave_worker().await
    }

    fn new(definitions: Vec<Arc<ResourceDefinition>>) -> Self {
        Self::with_default_kinds(definitions, 0..0, BTreeSet::new())
    }

    fn with_default_kinds(
        definitions: Vec<Arc<ResourceDefinition>>,
        custom: Range<usize>,
        default_kinds: BTreeSet<GroupVersionKind>,
    ) -> Self {
        let components = apimachinery::builtin::components();
        let components: BTreeMap<_, _> =
            components.iter().map(|(name, schema)| (name.clone(), Arc::clone(schema))).collect();
        let openapi = OpenApi::new(definitions.clone(), components).with_default_kinds(default_kinds);
        Self::from_parts(definitions, custom, openapi)
    }

    /// Lists the operator's groups last. If two groups have a resource of the same name, kubectl uses the first.
    fn for_tenants(&self) -> Self {
        let operator_suffix = format!(".{}", api::GROUP);
        let mut definitions = self.definitions.clone();
        definitions.sort_by_key(|definition| definition.gvk.group.ends_with(operator_suffix.as_str()));
        Self::from_parts(definitions, 0..0, Arc::clone(&self.openapi))
    }

    /// Builds the documents for these kinds plus `custom`, whose last ones are `default_kinds`, without a stored CRD.
    fn with_custom_kinds(&self, custom: &[Arc<ResourceDefinition>], default_kinds: BTreeSet<GroupVersionKind>) -> Self {
        // A cluster's own CRD replaces a kcp kind of the same name.
        let is_kept = |built_in: &&Arc<ResourceDefinition>| {
            !custom
                .iter()
                .any(|kind| kind.gvk.group == built_in.gvk.group && kind.names.plural == built_in.names.plural)
        };
        let definitions: Vec<_> = self.definitions.iter().filter(is_kept).chain(custom).cloned().collect();
        // The default kinds stay last, so that they hide no resource that the cluster has installed.
        let installed = (definitions.len() - custom.len())..(definitions.len() - default_kinds.len());
        if definitions.len() < self.definitions.len() + custom.len() {
            return Self::with_default_kinds(definitions, installed, default_kinds);
        }
        let openapi = OpenApi::over(&self.openapi, custom.to_vec()).with_default_kinds(default_kinds);
        Self::from_parts(definitions, installed, openapi)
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
    root: Arc<ApiDocuments>,
    workspaces: Arc<ApiDocuments>,
    clusters: Arc<ApiDocuments>,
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
        let root = Arc::new(ApiDocuments::new(visible));
        let workspaces = Arc::new(root.for_tenants());
        Self { root, workspaces, clusters: Arc::new(ApiDocuments::new(clusters)) }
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
        let is_root = is_workspace && cluster_record.name == ROOT_CLUSTER;
        let built_in = Arc::clone(if is_root { &self.root } else { self.built_in(is_workspace) });
        let (mut kinds, digest) = registry.storage().custom_kinds(cluster_record).await?;
        let stored_count = kinds.len();
        registry.storage().append_default_kinds(cluster_record, &mut kinds);
        if kinds.is_empty() {
            return Ok(built_in);
        }
        let key = format!("{is_root}{is_workspace}{digest}");
        if let Some(cached) = registry.storage().compiled().get(&key) {
            return Ok(cached);
        }
        let custom: Vec<_> = kinds.iter().map(|kind| Arc::clone(kind.definition())).collect();
        let default_kinds = kinds.iter().skip(stored_count).map(|kind| kind.gvk.clone()).collect();
        // All versions of a CRD report its whole size.
        let crd_sizes: BTreeMap<_, _> =
            kinds.iter().map(|kind| (kind.resource().to_string(), kind.crd_size_bytes())).collect();
        let kind_count = kinds.len();
        let build = move || ApiDocuments { _kinds: kinds, ..built_in.with_custom_kinds(&custom, default_kinds) };
        build_and_cache(registry, &cluster_record.name, &key, kind_count, crd_sizes.values().sum(), build).await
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
        if let Some(cached) = registry.storage().compiled().get(key) {
            return Ok(cached);
        }
        build_and_cache(registry, cluster, key, definitions.len(), input_bytes, move || ApiDocuments::new(definitions))
            .await
    }

    /// Evicts idle document sets.
    pub(crate) fn sweep(&self, registry: &Registry) {
        registry.storage().compiled().sweep::<ApiDocuments>(CUSTOM_SET_IDLE_TIMEOUT);
    }
}

/// Builds the documents for `kind_count` custom kinds whose CRDs have `crd_bytes`, and caches them under `key`.
async fn build_and_cache(
    registry: &Registry,
    cluster: &str,
    key: &str,
    kind_count: usize,
    crd_bytes: usize,
    build: impl FnOnce() -> ApiDocuments + Send + 'static,
) -> Result<Arc<ApiDocuments>, ApiError> {
    let storage = registry.storage();
    let documents =
        storage.executor().run(cluster, crd_bytes.max(kind_count * DISCOVERY_BYTES_PER_KIND / 8), build).await?;
    let openapi_bytes = BUILT_IN_OPENAPI_BYTES + kind_count * OPENAPI_BYTES_PER_KIND + crd_bytes * OPENAPI_FORMATS;
    let documents = Arc::new(ApiDocuments { openapi_footprint: Footprint::new(openapi_bytes), ..documents });
    // Above its budget, the account still needs discovery to delete objects. The set is not cached then, because that
    // would keep the charges of its kinds.
    if storage.compiled().charge(cluster, &documents.footprint).is_ok() {
        storage.compiled().insert(cluster, key, &documents, MAX_CUSTOM_SETS);
    }
    Ok(documents)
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
