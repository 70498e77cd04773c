//! Resolves workspace paths, and reads a workspace's place in the tree.
//!
//! A path such as `root:a:b` is resolved with one read per name. The LogicalCluster object in each workspace holds its
//! path, type and phase, so nothing about an idle workspace is kept in memory.

use super::encoding::{Object, Stored};
use super::tenancy::Key;
use super::{Kind, LogicalClusterRecord, Reader, Storage, keys, meta, store_error};
use api::account::{ROOT, is_account_id, is_workspace, owning_account};
use api::kcp::tenancy::{
    CORE_GROUP, IS_MOUNT_ANNOTATION, LOGICAL_CLUSTER_NAME, MAX_DEPTH, MountReference, PATH_ANNOTATION, PHASE_LABEL,
    TYPE_ANNOTATION, TypeReference,
};
use apimachinery::builtin::apiextensions;
use apimachinery::definition::GroupResource;
use apimachinery::selector::Labels as _;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde::Deserialize as _;
use serde_json::Value;
use std::sync::Arc;
use store::Entry;

/// The last name in the path of a Cluster: `<workspace path>:<name>:clusters`.
pub(crate) const CLUSTERS_SEGMENT: &str = "clusters";

/// The destination of a path.
#[derive(Debug)]
pub(crate) enum Resolved {
    /// The logical cluster of a workspace.
    Workspace(String),
    /// The logical cluster of a Cluster, which may be mounted at the path.
    Cluster(String),
    /// The Workspace `name` in the logical cluster `parent`, which mounts an API outside this server.
    Mount { parent: String, name: String },
}

/// A workspace's place in the tree.
#[derive(Clone, Debug)]
pub(crate) struct WorkspaceInfo {
    pub(crate) path: String,
    pub(crate) type_: TypeReference,
}

impl WorkspaceInfo {
    pub(crate) fn root() -> Self {
        Self { path: ROOT.to_owned(), type_: TypeReference { name: ROOT.to_owned(), path: ROOT.to_owned() } }
    }

    fn of(logical_cluster: &Value) -> Option<Self> {
        let annotations = &logical_cluster["metadata"]["annotations"];
        let type_ = TypeReference::parse(meta::string_field(annotations, TYPE_ANNOTATION))?;
        Some(Self { path: annotations[PATH_ANNOTATION].as_str()?.to_owned(), type_ })
    }
}

/// Whether a name or path after `/clusters/` has the form of a workspace's.
pub(crate) fn is_workspace_address(address: &str) -> bool {
    let first = address.split(':').next().unwrap_or_default();
    let is_cluster_path = address.rsplit_once(':').is_some_and(|(rest, last)| last == CLUSTERS_SEGMENT && rest != ROOT);
    is_workspace(first) && !is_cluster_path
}

/// Whether a mount refers to one of this server's Clusters.
pub(crate) fn is_cluster_mount(reference: &MountReference) -> bool {
    reference.api_version == api::API_VERSION && reference.kind == "Cluster"
}

/// Returns `spec.mount.ref` of a Workspace.
pub(crate) fn mount_reference(workspace: &Value) -> Option<MountReference> {
    let mut reference = MountReference::deserialize(workspace["spec"].get("mount")?.get("ref")?).ok()?;
    reference.namespace.take_if(|namespace| namespace.is_empty());
    Some(reference)
}

/// Whether objects of a resource can be mounted. This excludes the Kubernetes groups and the server's kcp kinds.
pub(crate) fn may_be_mounted(resource: &GroupResource) -> bool {
    let group = &resource.group;
    group.contains('.') && !group.ends_with(".k8s.io") && !group.ends_with(super::kinds::INTERNAL_GROUP_SUFFIX)
}

/// Whether a mounted Cluster or custom object can serve requests.
pub(crate) fn is_mount_ready(target: &Value) -> bool {
    let is_stopped = target["apiVersion"] == api::API_VERSION && target["spec"]["running"] == false;
    target["status"]["phase"] == "Ready" && !is_stopped
}

/// Decodes the value of an object's key.
pub(crate) fn stored_object(entry: Option<Entry>) -> Result<Option<Object>, ApiError> {
    Ok(entry.map(|entry| Stored::decode(&entry.value)).transpose()?.and_then(Stored::object))
}

impl Storage {
    /// Finds one of the kinds that [`api::definitions`] registers.
    pub(crate) fn workspace_kind(&self, group: &str, plural: &str) -> Result<&Arc<Kind>, ApiError> {
        self.definitions()
            .find_including_workspace_kinds(group, api::VERSION, plural)
            .ok_or_else(ApiError::no_such_path)
    }

    /// The key of a workspace's LogicalCluster object.
    pub(crate) fn logical_cluster_key(&self, workspace: &str) -> Result<Bytes, ApiError> {
        let kind = self.workspace_kind(CORE_GROUP, "logicalclusters")?;
        Ok(keys::object(kind.storage_resource(), workspace, None, LOGICAL_CLUSTER_NAME))
    }

    /// Reads a cluster-scoped object of a kind from [`Self::workspace_kind`]. It has no resource version.
    pub(crate) async fn workspace_object(
        &self,
        workspace: &str,
        (group, plural): (&str, &str),
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let key = keys::object(self.workspace_kind(group, plural)?.storage_resource(), workspace, None, name);
        self.object_at(&key).await?.map(|object| object.parse()).transpose()
    }

    async fn object_at(&self, key: &[u8]) -> Result<Option<Object>, ApiError> {
        stored_object(self.store().get(key, None).await.map_err(store_error)?)
    }

    /// Returns a label of a workspace's LogicalCluster, without parsing the object.
    pub(crate) async fn workspace_label(&self, workspace: &str, label: &str) -> Result<Option<String>, ApiError> {
        let object = self.object_at(&self.logical_cluster_key(workspace)?).await?;
        Ok(object.and_then(|object| object.label(label).map(str::to_owned)))
    }

    pub(crate) async fn workspace_phase(&self, workspace: &str) -> Result<Option<String>, ApiError> {
        self.workspace_label(workspace, PHASE_LABEL).await
    }

    /// Returns `None` if the logical cluster is not a workspace, or is an account from an earlier release that has not
    /// been upgraded yet.
    pub(crate) async fn workspace_info(&self, workspace: &str) -> Result<Option<WorkspaceInfo>, ApiError> {
        if workspace == ROOT {
            return Ok(Some(WorkspaceInfo::root()));
        }
        let object = self.object_at(&self.logical_cluster_key(workspace)?).await?;
        Ok(object.map(|object| object.parse()).transpose()?.as_ref().and_then(WorkspaceInfo::of))
    }

    /// Whether the logical cluster `workspace` is a workspace below `ancestor`.
    pub(crate) async fn is_ancestor(&self, ancestor: &str, workspace: &str) -> Result<bool, ApiError> {
        if ancestor == workspace || !is_workspace(ancestor) || !is_workspace(workspace) {
            return Ok(false);
        }
        if ancestor == ROOT || owning_account(ancestor) != owning_account(workspace) {
            return Ok(ancestor == ROOT);
        }
        if is_account_id(ancestor) {
            return Ok(true);
        }
        let (ancestor, workspace) = (self.workspace_info(ancestor).await?, self.workspace_info(workspace).await?);
        Ok(ancestor.zip(workspace).is_some_and(|(ancestor, workspace)| {
            workspace.path.strip_prefix(&ancestor.path).is_some_and(|rest| rest.starts_with(':'))
        }))
    }

    /// Resolves a path. It starts with `root` or the logical name of another workspace, whose existence is not checked.
    pub(crate) async fn resolve(&self, path: &str) -> Result<Option<Resolved>, ApiError> {
        let mut names: Vec<&str> = path.split(':').take(MAX_DEPTH + 4).collect();
        if names.len() > MAX_DEPTH + 3 || !is_workspace(names[0]) {
            return Ok(None);
        }
        let mut cluster_name = None;
        if names.len() >= 3 && names.last() == Some(&CLUSTERS_SEGMENT) && (names.len() > 3 || names[0] != ROOT) {
            names.pop();
            cluster_name = names.pop();
        }
        let mut workspace = names[0].to_owned();
        for (index, name) in names.iter().enumerate().skip(1) {
            match self.tenancy_record::<String>(Key::child(&workspace, name)).await? {
                Some(child) if !child.is_empty() => workspace = child,
                Some(_) if index + 1 == names.len() && cluster_name.is_none() => {
                    return self.resolve_mount(workspace, name).await;
                }
                _ => return Ok(None),
            }
        }
        match cluster_name {
            Some(name) => self.resolve_cluster(&workspace, name).await,
            None => Ok(Some(Resolved::Workspace(workspace))),
        }
    }

    async fn resolve_mount(&self, parent: String, name: &str) -> Result<Option<Resolved>, ApiError> {
        let workspace = self.workspace_object(&parent, (api::TENANCY_GROUP, "workspaces"), name).await?;
        match workspace.as_ref().and_then(mount_reference) {
            None => Ok(None),
            Some(reference) if is_cluster_mount(&reference) => {
                let cluster = self.workspace_object(&parent, (api::GROUP, "clusters"), &reference.name).await?;
                let name = cluster.as_ref().and_then(|cluster| cluster["status"]["logicalCluster"].as_str());
                Ok(name.map(|name| Resolved::Cluster(name.to_owned())))
            }
            Some(_) => Ok(Some(Resolved::Mount { parent, name: name.to_owned() })),
        }
    }

    async fn resolve_cluster(&self, workspace: &str, name: &str) -> Result<Option<Resolved>, ApiError> {
        Ok(self.tenancy_record(Key::Cluster { workspace, name }).await?.map(Resolved::Cluster))
    }

    /// Returns the name of the logical cluster that a path with at least one colon leads to: that of a workspace, of a
    /// Cluster, or of a mounted Cluster.
    pub(crate) async fn resolve_path(&self, path: &str) -> Result<Option<String>, ApiError> {
        if !path.contains(':') {
            return Ok(None);
        }
        Ok(match Box::pin(self.resolve(path)).await? {
            Some(Resolved::Workspace(name) | Resolved::Cluster(name)) => Some(name),
            Some(Resolved::Mount { .. }) | None => None,
        })
    }

    /// Returns the record of the workspace with this path or logical name. Clusters and mounts are not found.
    pub(crate) async fn find_workspace(&self, path: &str) -> Result<Option<Arc<LogicalClusterRecord>>, ApiError> {
        match self.resolve(path).await? {
            Some(Resolved::Workspace(name)) => self.logical_cluster(&name).await,
            _ => Ok(None),
        }
    }

    /// Returns the kind of the object that a Workspace in `parent` mounts, or the reason why it cannot be mounted.
    pub(crate) async fn mount_kind(
        &self,
        parent: &LogicalClusterRecord,
        reference: &MountReference,
    ) -> Result<Result<Arc<Kind>, String>, ApiError> {
        let (reader, MountReference { api_version, kind: name, .. }) = (Reader::new(self.clone()), reference);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let Some(kind) = reader.find_kind(parent, group, version, name).await? else {
            return Ok(Err(format!("the workspace has no kind {name} in {api_version}; install its CRD first")));
        };
        if kind.is_namespaced() != reference.namespace.is_some() {
            return Ok(Err("namespace must be set if, and only if, the kind is namespaced".to_owned()));
        }
        if is_cluster_mount(reference) {
            return Ok(Ok(kind));
        }
        let crds = GroupResource { group: apiextensions::GROUP.into(), resource: apiextensions::PLURAL.into() };
        let crd = reader.get_in(parent, &crds, None, Some(&kind.resource().to_string())).await?.unwrap_or_default();
        if crd["metadata"]["annotations"][IS_MOUNT_ANNOTATION] != "true" || !may_be_mounted(kind.internal_resource()) {
            return Ok(Err(format!(
                "only a Cluster, or a custom object outside k8s.io whose CRD has the annotation \
                 {IS_MOUNT_ANNOTATION}=true, can be mounted"
            )));
        }
        Ok(Ok(kind))
    }
}
