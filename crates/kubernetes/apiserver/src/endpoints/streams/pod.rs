//! Resolves the node and the container that a stream request addresses.

use crate::request::{ClusterScope, RequestContext};
use apimachinery::status::ApiError;
use serde::Serialize;
use serde_json::Value;

const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";

/// The Pod of a stream request.
pub(super) struct Target<'a> {
    pub(super) cluster: &'a str,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) uid: &'a str,
    /// `None` if the Pod is not scheduled.
    pub(super) node: Option<&'a str>,
    pod: &'a Value,
}

impl<'a> Target<'a> {
    pub(super) fn new(context: &'a RequestContext, pod: &'a Value) -> Result<Self, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else {
            return Err(ApiError::bad_request("a stream belongs to one cluster"));
        };
        let string_or_empty = |value: &'a Value| value.as_str().unwrap_or_default();
        let metadata = &pod["metadata"];
        Ok(Self {
            cluster,
            namespace: string_or_empty(&metadata["namespace"]),
            name: string_or_empty(&metadata["name"]),
            uid: string_or_empty(&metadata["uid"]),
            node: pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()),
            pod,
        })
    }

    /// The Pod's node. Fails if the Pod is not scheduled.
    pub(super) fn node(&self) -> Result<&'a str, ApiError> {
        self.node.ok_or_else(|| ApiError::bad_request(format!("pod {} does not have a host assigned", self.name)))
    }

    /// Whether the Pod belongs to a DaemonSet. It then runs as long as its node, whose release must not wait for the end
    /// of its output.
    pub(super) fn is_daemon(&self) -> bool {
        let mut owners = self.pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        owners.any(|owner| owner["kind"] == "DaemonSet")
    }

    /// The requested container, or else the Pod's default or only container.
    pub(super) fn container(&self, requested: Option<&str>) -> Result<String, ApiError> {
        let names = |list: &str| -> Vec<&str> {
            let containers = self.pod["spec"][list].as_array().map(Vec::as_slice).unwrap_or_default();
            containers.iter().filter_map(|container| container["name"].as_str()).collect()
        };
        let containers = names("containers");
        let init_containers = names("initContainers");
        if let Some(requested) = requested.filter(|requested| !requested.is_empty()) {
            let exists = containers
                .iter()
                .chain(&init_containers)
                .chain(&names("ephemeralContainers"))
                .any(|name| *name == requested);
            return if exists {
                Ok(requested.to_owned())
            } else {
                Err(ApiError::bad_request(format!("container {requested} is not valid for pod {}", self.name)))
            };
        }
        let default = self.pod["metadata"]["annotations"][DEFAULT_CONTAINER_ANNOTATION].as_str();
        if let Some(default) = default.filter(|default| containers.contains(default)) {
            return Ok(default.to_owned());
        }
        match (containers.as_slice(), init_containers.as_slice()) {
            ([only], _) => Ok((*only).to_owned()),
            ([], _) => Err(ApiError::bad_request(format!("a container name must be specified for pod {}", self.name))),
            (several, []) => Err(ApiError::bad_request(format!(
                "a container name must be specified for pod {}, choose one of: [{}]",
                self.name,
                several.join(" ")
            ))),
            (several, init_containers) => Err(ApiError::bad_request(format!(
                "a container name must be specified for pod {}, choose one of: [{}] or one of the init containers: [{}]",
                self.name,
                several.join(" "),
                init_containers.join(" ")
            ))),
        }
    }

    /// The path of a request for this Pod to the agent on its node.
    pub(super) fn path(&self, verb: &str, container: Option<&str>, options: &impl Serialize) -> String {
        let json = serde_json::to_string(options).expect("options are plain data");
        let mut path = format!("/{verb}/{}/{}/{}", self.namespace, self.name, self.uid);
        if let Some(container) = container {
            path.push('/');
            path.push_str(container);
        }
        format!("{path}?options={}", controller_runtime::encode(&json))
    }
}

/// Parses a boolean query parameter as Kubernetes does. An absent parameter is false, and one without a value is true.
pub(super) fn flag(context: &RequestContext, name: &str) -> bool {
    context.info.query(name).is_some_and(|value| !matches!(value, "false" | "0" | "f" | "F" | "False" | "FALSE"))
}

#[cfg(test)]
mod tests;
