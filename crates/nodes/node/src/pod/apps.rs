//! Applies the Pod annotations of [`node_api::apps`] to the start of a container.

use super::context::Context;
use super::model::containers;
use super::start::StartJob;
use crate::annotations;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_api::apps::{START_AFTER_ANNOTATION, USER_ANNOTATION};
use node_api::image_volumes;
use oci::ImageConfig;

const MAX_USER_BYTES: usize = 256;

/// Waits for the Services that the Pod starts after. A restart does not wait, nor does an ephemeral container.
pub(super) async fn wait_for_services(context: &Context, job: &StartJob) {
    let Some(network) = &context.network else { return };
    let is_ephemeral = containers(&job.pod).all(|(_, container)| container.name != job.name);
    if job.attempt > 0 || is_ephemeral {
        return;
    }
    let namespace = job.pod.metadata.namespace.as_deref().unwrap_or_default();
    for service in annotations::host_names(&job.pod.metadata, START_AFTER_ANNOTATION) {
        let record_event = || {
            let message = format!("Waiting for a ready endpoint of the Service {service}");
            context.recorder.normal(&job.pod, Some(&job.name), "WaitingForService", message);
        };
        network.wait_for_service(namespace, service, &context.node_name, record_event).await;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the annotation {USER_ANNOTATION} must have 1 to {MAX_USER_BYTES} bytes")]
pub(super) struct InvalidUser;

/// Returns the replacement for the `USER` of a container's image.
pub(super) fn image_user<'a>(pod: &'a Pod, container_name: &str) -> Result<Option<&'a str>, InvalidUser> {
    if !is_first_container(pod, container_name) {
        return Ok(None);
    }
    match annotations::get(&pod.metadata, USER_ANNOTATION) {
        Some(user) if user.is_empty() || user.len() > MAX_USER_BYTES => Err(InvalidUser),
        user => Ok(user),
    }
}

/// Returns the message for a container that must not start, because it would lose the data in a `VOLUME` of its image.
pub(super) fn missing_image_volumes(pod: &Pod, container: &Container, image: &ImageConfig) -> Option<String> {
    let exempt = image_volumes::exempt_paths(annotations::get(&pod.metadata, image_volumes::REQUIRE_ANNOTATION)?);
    if !is_first_container(pod, &container.name) {
        return None;
    }
    let mounts = container.volume_mounts.iter().flatten().map(|mount| &mount.mount_path);
    let covered = mounts.chain(&exempt).map(String::as_str);
    let declared: Vec<&str> = image.volumes.keys().map(String::as_str).collect();
    image_volumes::Report::new(&declared, covered).map(|report| report.message())
}

fn is_first_container(pod: &Pod, name: &str) -> bool {
    let first_container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    first_container.is_some_and(|container| container.name == name)
}
