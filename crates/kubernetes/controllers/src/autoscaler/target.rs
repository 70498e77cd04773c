//! Reads and updates the scale subresource of an autoscaler's target.

use super::decide::ReplicaCounts;
use apimachinery::definition::{ResourceDefinition, Scope};
use controller_runtime::{ApiKind, Client, ClientError, Patch};
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

/// Finds and changes the scale of targets.
#[derive(Debug)]
pub(super) struct ScaleClient {
    /// The built-in kinds, which are resolved without API discovery.
    pub(super) definitions: Arc<[ResourceDefinition]>,
}

/// The scale of a target.
#[derive(Debug)]
pub(super) struct Scale {
    pub(super) kind: ApiKind,
    resource_version: Option<String>,
    pub(super) replica_counts: ReplicaCounts,
    pub(super) selector: String,
}

/// The error of resolving a target or reading its scale.
#[derive(Debug, thiserror::Error)]
pub(super) enum TargetError {
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind { kind: String, group: String },
    #[error(transparent)]
    Client(#[from] ClientError),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    resource_version: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ScaleSpec {
    replicas: i32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ScaleStatus {
    replicas: i32,
    selector: Option<String>,
}

#[derive(Deserialize)]
struct ScaleResponse {
    metadata: Metadata,
    #[serde(default)]
    spec: ScaleSpec,
    #[serde(default)]
    status: ScaleStatus,
}

/// The needed part of a discovery response.
#[derive(Deserialize)]
struct ResourceList {
    resources: Option<Vec<Resource>>,
}

#[derive(Deserialize)]
struct Resource {
    name: String,
    kind: String,
    namespaced: bool,
}

impl ScaleClient {
    /// Gets the scale of a target.
    pub(super) async fn get_scale(
        &self,
        client: &Client,
        namespace: &str,
        target: &CrossVersionObjectReference,
    ) -> Result<Scale, TargetError> {
        let kind = self.resolve_kind(client, target).await?;
        let path = format!("{}/{}/scale", kind.path(namespace), target.name);
        let response: ScaleResponse = client.get_json(&path).await?;
        Ok(Scale {
            kind,
            resource_version: response.metadata.resource_version,
            replica_counts: ReplicaCounts { desired: response.spec.replicas, actual: response.status.replicas },
            selector: response.status.selector.unwrap_or_default(),
        })
    }

    /// Resolves a reference to its API resource.
    pub(super) async fn resolve_kind(
        &self,
        client: &Client,
        object: &CrossVersionObjectReference,
    ) -> Result<ApiKind, TargetError> {
        match self.built_in_kind(object) {
            Some(kind) => Ok(kind),
            None => discover(client, object).await,
        }
    }

    fn built_in_kind(&self, object: &CrossVersionObjectReference) -> Option<ApiKind> {
        let (group, _) = group_version(object);
        let entry = self.definitions.iter().find(|entry| entry.gvk.group == group && entry.gvk.kind == object.kind)?;
        Some(ApiKind {
            group: entry.gvk.group.clone().into(),
            version: entry.gvk.version.clone().into(),
            kind: entry.gvk.kind.clone().into(),
            plural: entry.names.plural.clone().into(),
            namespaced: entry.scope == Scope::Namespaced,
        })
    }

    /// Sets the replica count. Fails with a conflict if the target has changed since `scale` was read.
    pub(super) async fn rescale(
        &self,
        client: &Client,
        namespace: &str,
        name: &str,
        scale: &Scale,
        replicas: i32,
    ) -> Result<(), ClientError> {
        let patch = json!({"metadata": {"resourceVersion": scale.resource_version}, "spec": {"replicas": replicas}});
        let resource_client = client.dynamic(scale.kind.clone());
        resource_client.patch_subresource(namespace, name, "scale", &Patch::Merge(patch)).await.map(drop)
    }
}

fn group_version(target: &CrossVersionObjectReference) -> (&str, &str) {
    let version = target.api_version.as_deref().unwrap_or_default();
    version.split_once('/').unwrap_or(("", version))
}

/// Resolves a kind that is not built in through API discovery.
async fn discover(client: &Client, target: &CrossVersionObjectReference) -> Result<ApiKind, TargetError> {
    let (group, version) = group_version(target);
    let unknown = || TargetError::UnknownKind { kind: target.kind.clone(), group: group.to_owned() };
    if group.is_empty() {
        return Err(unknown());
    }
    let response: Result<ResourceList, ClientError> = client.get_json(&format!("/apis/{group}/{version}")).await;
    let list = match response {
        Err(error) if error.is_not_found() => return Err(unknown()),
        list => list?,
    };
    let mut resources = list.resources.into_iter().flatten();
    let entry = resources.find(|entry| entry.kind == target.kind && !entry.name.contains('/')).ok_or_else(unknown)?;
    Ok(ApiKind {
        group: group.to_owned().into(),
        version: version.to_owned().into(),
        kind: target.kind.clone().into(),
        plural: entry.name.into(),
        namespaced: entry.namespaced,
    })
}
