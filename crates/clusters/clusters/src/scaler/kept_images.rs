//! Finds the Pods of a wake that need a node which can mount the images that the host has kept.
//!
//! A rented node whose kernel lacks NBD or EROFS pulls images itself. That is sufficient unless the pull fails.

use super::backoff::Backoff;
use crate::observe::View;
use crate::sleep::revision_of;
use compute_api::image_keeper::ImageKeeper;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_api::kernel::{LACKS_EROFS, LACKS_NBD};
use scheduling::meta::name;
use scheduling::taints::condition;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reasons of a waiting container whose node could not get its image.
const PULL_FAILURES: [&str; 4] = ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "RegistryUnavailable"];
/// This many new nodes are tried without a delay.
const IMMEDIATE_ATTEMPTS: u32 = 3;
/// Each attempt rents a machine, so these delays are longer than those after a declined request.
const BACKOFF_BASE_SECONDS: i64 = 30;
const BACKOFF_CAP_SECONDS: i64 = 1800;

/// The new nodes that could not mount images, like the nodes that they were to replace.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct UnsuitableNodes {
    /// Those that still exist, so that each is counted once.
    existing: BTreeSet<String>,
    pub(super) count: u32,
    /// The Unix time before which no further node is requested.
    pub(super) retry_at: i64,
}

impl UnsuitableNodes {
    /// Counts the unsuitable nodes that have appeared. The count restarts once all nodes can mount images.
    pub(super) fn update(&self, view: &View, now: i64) -> Self {
        if !view.nodes.iter().any(|node| cannot_mount_images(node)) {
            return Self::default();
        }
        let mut next = Self { existing: BTreeSet::new(), ..*self };
        for (new, old) in &view.replaced_nodes {
            if lacks_images(view, new) && lacks_images(view, old) {
                next.existing.insert(new.clone());
            }
        }
        for _ in next.existing.difference(&self.existing) {
            next.count = next.count.saturating_add(1);
            if let Some(declines) = next.count.checked_sub(IMMEDIATE_ATTEMPTS) {
                let previous = Some(Backoff { declines, until: next.retry_at });
                next.retry_at = Backoff::after_decline(previous, now, BACKOFF_BASE_SECONDS, BACKOFF_CAP_SECONDS).until;
            }
        }
        next
    }
}

pub(super) fn lacks_images(view: &View, node: &str) -> bool {
    view.node(node).is_some_and(|node| cannot_mount_images(node))
}

pub(super) fn cannot_mount_images(node: &Node) -> bool {
    condition(node, LACKS_NBD) == Some("True") || condition(node, LACKS_EROFS) == Some("True")
}

/// Lists the Pods that have failed to pull an image on a node that cannot mount the host's, each with its revision.
pub(super) fn failed_pulls(view: &View) -> Vec<(Arc<Pod>, String)> {
    let mut failed = Vec::new();
    for node in view.nodes.iter().filter(|node| cannot_mount_images(node)) {
        for pod in view.pods_on(name(&node.metadata)) {
            if has_failed_pull(pod)
                && let Some(revision) = revision_of(pod)
            {
                failed.push((pod.clone(), revision));
            }
        }
    }
    failed
}

/// Returns those of the [`failed_pulls`] whose images the host has kept.
pub(super) async fn find_pods(image_keeper: &dyn ImageKeeper, logical_cluster: &str, view: &View) -> Vec<Arc<Pod>> {
    let failed = failed_pulls(view);
    if failed.is_empty() {
        return Vec::new();
    }
    let revisions = failed.iter().map(|(_, revision)| revision.clone()).collect();
    match image_keeper.find_on_host(logical_cluster, revisions).await {
        Ok(kept) => failed.into_iter().filter(|(_, revision)| kept.contains(revision)).map(|(pod, _)| pod).collect(),
        // An unreadable index must not stop scaling.
        Err(error) => {
            tracing::warn!(cluster = logical_cluster, %error, "cannot read the images that a sleep has kept");
            Vec::new()
        }
    }
}

fn has_failed_pull(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let mut reasons = containers.filter_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref());
    status.phase.as_deref() == Some("Pending") && reasons.any(|reason| PULL_FAILURES.contains(&reason))
}
