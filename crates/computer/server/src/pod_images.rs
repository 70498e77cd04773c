//! Tells the image service which images the Pods of a node use, and for which architecture.

use apimachinery::status::ApiError;
use async_trait::async_trait;
use compute_api::{Architecture, CallingNode};
use controller_runtime::{Client, ListOptions};
use images::PodImages;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

/// Reads Pods from the API server, because a node may learn of a Pod before an informer does.
pub(super) struct PodImageLister(pub(super) Client);

#[async_trait]
impl PodImages for PodImageLister {
    async fn on_node(&self, node: &CallingNode) -> Result<Vec<String>, ApiError> {
        let on_node = ListOptions::fields(format!("spec.nodeName={}", node.name));
        let pods = self.0.cluster(node.cluster.as_str()).list::<Pod>("", &on_node).await.map_err(ApiError::internal)?;
        Ok(pods.into_iter().filter_map(|pod| pod.spec).flat_map(image_names).collect())
    }

    async fn architecture(&self, node: &CallingNode) -> Result<Architecture, ApiError> {
        let object =
            self.0.cluster(node.cluster.as_str()).get::<Node>("", &node.name).await.map_err(ApiError::internal)?;
        Ok(Architecture::from_labels(object.and_then(|object| object.metadata.labels).as_ref()))
    }
}

/// The images of a Pod's containers and image volumes.
fn image_names(spec: PodSpec) -> impl Iterator<Item = String> {
    let containers = spec.init_containers.into_iter().flatten().chain(spec.containers).map(|container| container.image);
    let ephemeral_containers = spec.ephemeral_containers.into_iter().flatten().map(|container| container.image);
    let volumes = spec.volumes.into_iter().flatten().map(|volume| volume.image?.reference);
    containers.chain(ephemeral_containers).chain(volumes).flatten()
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
