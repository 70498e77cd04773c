//! Tells the image service which images the Pods of a node use, for which architecture, and which it can pull.

use api::Cluster;
use api::account::{cluster_name_of, workspace_of};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use compute_api::{Architecture, CallingNode};
use controller_runtime::{Client, ListOptions, encode};
use image_registry::PullScope;
use images::PodImages;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Reads Pods from the API server, because a node may learn of a Pod before an informer does. It decodes only the fields
/// that it needs, because a whole Pod can take a hundred times the size of its JSON.
pub(super) struct PodImageLister(pub(super) Client);

#[derive(Deserialize)]
struct PartialPod {
    spec: Option<PartialSpec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialSpec {
    init_containers: Option<Vec<Container>>,
    containers: Option<Vec<Container>>,
    ephemeral_containers: Option<Vec<Container>>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
struct Container {
    image: Option<String>,
}

#[derive(Deserialize)]
struct Volume {
    image: Option<ImageSource>,
}

#[derive(Deserialize)]
struct ImageSource {
    reference: Option<String>,
}

#[derive(Deserialize)]
struct PartialNode {
    metadata: Labels,
}

#[derive(Deserialize)]
struct Labels {
    labels: Option<BTreeMap<String, String>>,
}

#[async_trait]
impl PodImages for PodImageLister {
    async fn on_node(&self, node: &CallingNode) -> Result<Vec<String>, ApiError> {
        let on_node = ListOptions::fields(format!("spec.nodeName={}", node.name));
        let client = self.0.cluster(node.cluster.as_str());
        let mut names = BTreeSet::new();
        let collect = |pod: PartialPod| names.extend(pod.spec.into_iter().flat_map(image_names));
        client.resource::<Pod>().list_partial("", &on_node, collect).await.map_err(ApiError::internal)?;
        Ok(Vec::from_iter(names))
    }

    async fn architecture(&self, node: &CallingNode) -> Result<Architecture, ApiError> {
        let path = format!("/api/v1/nodes/{}", encode(&node.name));
        let labels = match self.0.cluster(node.cluster.as_str()).get_json::<PartialNode>(&path).await {
            Ok(object) => object.metadata.labels,
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(ApiError::internal(error)),
        };
        Ok(Architecture::from_labels(labels.as_ref()))
    }

    async fn pull_scope(&self, node: &CallingNode) -> Result<PullScope, ApiError> {
        let workspace = self.0.cluster(workspace_of(&node.cluster));
        let clusters: Vec<Cluster> = match cluster_name_of(&node.cluster) {
            Some(name) => Vec::from_iter(workspace.get::<Cluster>("", name).await.map_err(ApiError::internal)?),
            None => workspace.list("", &ListOptions::default()).await.map_err(ApiError::internal)?,
        };
        let cluster = clusters.iter().find(|cluster| cluster.status.logical_cluster.as_ref() == Some(&node.cluster));
        let cluster = cluster.ok_or_else(|| ApiError::internal("the node's cluster does not exist"))?;
        if cluster.test_token().is_none() {
            return Ok(PullScope::all());
        }
        Ok(PullScope::of_annotations(cluster.metadata.annotations.as_ref()))
    }
}

/// The images of a Pod's containers and image volumes.
fn image_names(spec: PartialSpec) -> impl Iterator<Item = String> {
    let containers = [spec.init_containers, spec.containers, spec.ephemeral_containers].into_iter().flatten().flatten();
    let volumes = spec.volumes.into_iter().flatten().map(|volume| volume.image?.reference);
    containers.map(|container| container.image).chain(volumes).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_the_images_of_all_containers_and_volumes() {
        let spec = json!({
            "initContainers": [{"name": "a", "image": "init"}],
            "containers": [{"name": "b", "image": "main"}],
            "ephemeralContainers": [{"name": "c", "image": "debug"}],
            "volumes": [{"name": "d", "image": {"reference": "data"}}, {"name": "e", "emptyDir": {}}],
        });
        let names: Vec<_> = image_names(serde_json::from_value(spec).unwrap()).collect();
        assert_eq!(names, ["init", "main", "debug", "data"]);
    }
}
