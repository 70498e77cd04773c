//! What an autoscaler scales: any kind with a scale subresource, found by its kind.

use super::decide::Size;
use apimachinery::definition::{ResourceDefinition, Scope};
use controller_runtime::{ApiKind, Client, ClientError, Patch};
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;

/// Finds and changes the scale of targets.
#[derive(Debug)]
pub(super) struct Targets {
    pub(super) definitions: Arc<[ResourceDefinition]>,
}

/// The scale of a target.
#[derive(Debug)]
pub(super) struct Scale {
    pub(super) kind: ApiKind,
    version: Option<String>,
    pub(super) size: Size,
    pub(super) selector: String,
}

/// Why there is no scale.
#[derive(Debug, thiserror::Error)]
pub(super) enum TargetError {
    #[error("no matches for kind {kind:?} in group {group:?}")]
    Unknown { kind: String, group: String },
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
struct Wanted {
    replicas: i32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Present {
    replicas: i32,
    selector: Option<String>,
}

#[derive(Deserialize)]
struct Answer {
    metadata: Metadata,
    #[serde(default)]
    spec: Wanted,
    #[serde(default)]
    status: Present,
}

/// The kinds that a group serves, as far as they are read.
#[derive(Deserialize)]
struct Served {
    resources: Option<Vec<Resource>>,
}

#[derive(Deserialize)]
struct Resource {
    name: String,
    kind: String,
    namespaced: bool,
}

impl Targets {
    /// Asks for the scale of a target.
    pub(super) async fn scale(
        &self,
        client: &Client,
        namespace: &str,
        target: &CrossVersionObjectReference,
    ) -> Result<Scale, TargetError> {
        let kind = self.kind(client, target).await?;
        let path = format!("{}/{}/scale", kind.path(namespace), target.name);
        let answer: Answer = client.get_json(&path).await?;
        Ok(Scale {
            kind,
            version: answer.metadata.resource_version,
            size: Size { wanted: answer.spec.replicas, present: answer.status.replicas },
            selector: answer.status.selector.unwrap_or_default(),
        })
    }

    /// Finds what a reference is to.
    pub(super) async fn kind(
        &self,
        client: &Client,
        object: &CrossVersionObjectReference,
    ) -> Result<ApiKind, TargetError> {
        match self.built_in(object) {
            Some(kind) => Ok(kind),
            None => discover(client, object).await,
        }
    }

    fn built_in(&self, object: &CrossVersionObjectReference) -> Option<ApiKind> {
        let (group, _) = group_version(object);
        let known = self.definitions.iter().find(|known| known.gvk.group == group && known.gvk.kind == object.kind)?;
        Some(ApiKind {
            group: known.gvk.group.clone().into(),
            version: known.gvk.version.clone().into(),
            kind: known.gvk.kind.clone().into(),
            plural: known.names.plural.clone().into(),
            namespaced: known.scope == Scope::Namespaced,
        })
    }

    /// Asks for another number of replicas, if the target is still what it was.
    pub(super) async fn rescale(
        &self,
        client: &Client,
        namespace: &str,
        name: &str,
        scale: &Scale,
        replicas: i32,
    ) -> Result<(), ClientError> {
        let patch = json!({"metadata": {"resourceVersion": scale.version}, "spec": {"replicas": replicas}});
        let targets = client.dynamic(scale.kind.clone());
        targets.patch_subresource(namespace, name, "scale", &Patch::Merge(patch)).await.map(drop)
    }
}

fn group_version(target: &CrossVersionObjectReference) -> (&str, &str) {
    let version = target.api_version.as_deref().unwrap_or_default();
    version.split_once('/').unwrap_or(("", version))
}

/// Finds a kind that the cluster brought itself.
async fn discover(client: &Client, target: &CrossVersionObjectReference) -> Result<ApiKind, TargetError> {
    let (group, version) = group_version(target);
    let unknown = || TargetError::Unknown { kind: target.kind.clone(), group: group.to_owned() };
    if group.is_empty() {
        return Err(unknown());
    }
    let answer: Result<Served, ClientError> = client.get_json(&format!("/apis/{group}/{version}")).await;
    let served = match answer {
        Err(error) if error.is_not_found() => return Err(unknown()),
        served => served?,
    };
    let mut resources = served.resources.into_iter().flatten();
    let known = resources.find(|known| known.kind == target.kind && !known.name.contains('/')).ok_or_else(unknown)?;
    Ok(ApiKind {
        group: group.to_owned().into(),
        version: version.to_owned().into(),
        kind: target.kind.clone().into(),
        plural: known.name.into(),
        namespaced: known.namespaced,
    })
}
