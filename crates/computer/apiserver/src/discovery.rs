//! What the server serves: discovery in its three forms, and the OpenAPI documents.
//!
//! Two sets of documents exist from the start, one for workspaces and one for the clusters in them, shared
//! by every logical cluster of their kind. Clusters that bring kinds of their own have documents that are
//! made when first asked for, shared by those that bring the same, and given back when nobody asks any more.

mod documents;
#[cfg(test)]
mod tests;

use crate::idle::IdleCache;
use crate::registry::{LogicalClusterKind, LogicalClusterRecord, Registry};
use apimachinery::definition::{Audience, ConnectSubresource, GroupResource, ResourceDefinition};
use apimachinery::openapi::OpenApi;
use apimachinery::status::ApiError;
pub(crate) use documents::Discovered;
use documents::Documents;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Sets of documents of clusters that bring kinds.
const MAX_CUSTOM: usize = 100;
/// How long documents are kept that nobody asks for.
const CUSTOM_IDLE: Duration = Duration::from_secs(300);

/// Connect subresources that the registry itself serves.
const REGISTRY_SUBRESOURCES: [&str; 3] = ["binding", "eviction", "finalize"];

/// The documents of one kind of logical cluster.
#[derive(Debug)]
pub(crate) struct Served {
    /// Discovery.
    pub(crate) documents: Documents,
    /// OpenAPI.
    pub(crate) openapi: Arc<OpenApi>,
    definitions: Vec<Arc<ResourceDefinition>>,
}

impl Served {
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

    /// What is served where there are these kinds, too.
    fn with(&self, custom: &[Arc<ResourceDefinition>]) -> Self {
        let definitions: Vec<_> = self.definitions.iter().chain(custom).cloned().collect();
        Self {
            documents: Documents::new(&definitions),
            openapi: Arc::new(OpenApi::over(&self.openapi, custom.to_vec())),
            definitions,
        }
    }

    /// Whether the version of a group that a path begins with, or the description of which it is, is served here.
    pub(crate) fn serves(&self, path: &str) -> bool {
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let end = path.match_indices('/').nth(3).map_or(path.len(), |(at, _)| at);
        path.get(..end).is_some_and(|version| self.documents.at(version).is_some())
    }

    /// The definition that a path names.
    pub(crate) fn definition(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<ResourceDefinition>> {
        self.definitions.iter().find(|d| d.gvk.group == group && d.gvk.version == version && d.names.plural == resource)
    }
}

/// Everything that is served, by who sees it.
#[derive(Debug)]
pub(crate) struct Catalog {
    workspaces: Arc<Served>,
    clusters: Arc<Served>,
    /// Of clusters that bring kinds, by what they bring.
    custom: IdleCache<Arc<Served>>,
}

impl Catalog {
    /// Documents of `definitions`, without the connect subresources that nothing handles.
    pub(crate) fn new(definitions: &[ResourceDefinition], handled: &HashSet<(GroupResource, String)>) -> Self {
        let visible: Vec<Arc<ResourceDefinition>> =
            definitions.iter().map(|definition| Arc::new(without_unhandled(definition, handled))).collect();
        let clusters = visible.iter().filter(|d| d.audience == Audience::Every).cloned().collect();
        let (workspaces, clusters) = (Arc::new(Served::new(visible)), Arc::new(Served::new(clusters)));
        Self { workspaces, clusters, custom: IdleCache::new(MAX_CUSTOM) }
    }

    /// What every logical cluster of a kind serves.
    pub(crate) fn built_in(&self, workspace: bool) -> &Arc<Served> {
        if workspace { &self.workspaces } else { &self.clusters }
    }

    /// What a logical cluster serves, its own kinds included.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn served(
        &self,
        registry: &Registry,
        record: &LogicalClusterRecord,
    ) -> Result<Arc<Served>, ApiError> {
        let workspace = record.kind == LogicalClusterKind::Workspace;
        let (kinds, digest) = registry.custom_kinds(record).await?;
        if kinds.is_empty() {
            return Ok(Arc::clone(self.built_in(workspace)));
        }
        let key = format!("{workspace}{digest}");
        if let Some(known) = self.custom.get(&key) {
            return Ok(known);
        }
        let custom: Vec<_> = kinds.iter().map(|kind| Arc::clone(kind.definition())).collect();
        let (built_in, bytes) = (Arc::clone(self.built_in(workspace)), kinds.iter().map(|kind| kind.bytes()).sum());
        let made = registry.workbench().work(&record.name, bytes, move || Arc::new(built_in.with(&custom))).await?;
        self.custom.insert(&key, Arc::clone(&made));
        Ok(made)
    }

    /// Gives back documents that were not asked for in a while.
    pub(crate) fn sweep(&self) {
        self.custom.sweep(CUSTOM_IDLE);
    }
}

fn without_unhandled(
    definition: &ResourceDefinition,
    handled: &HashSet<(GroupResource, String)>,
) -> ResourceDefinition {
    let mut visible = definition.clone();
    let resource = definition.group_resource();
    visible.subresources.connect.retain(|ConnectSubresource { name, .. }| {
        REGISTRY_SUBRESOURCES.contains(&name.as_str())
            || definition.edit(name).is_some()
            || handled.contains(&(resource.clone(), name.clone()))
    });
    visible
}
