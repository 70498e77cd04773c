//! Tells a cluster's nodes that one of its volumes has been expanded, so that they need not poll for that.

use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use controller_runtime::{Action, Change, Controller, ControllerOptions, Informers, ObjectKey, Reconciler};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use runtime::{BoxError, TaskSet};
use std::sync::Arc;

struct Notifier(Arc<TunnelHub>);

#[async_trait]
impl Reconciler for Notifier {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        self.0.request_size_checks(&key.cluster);
        Ok(Action::Done)
    }
}

/// A node that misses a notification checks its volumes when it opens its next tunnel.
pub(super) fn start(informers: &Informers, tunnels: Arc<TunnelHub>, tasks: &mut TaskSet) {
    Controller::new("volume-sizes", ControllerOptions::default())
        .watch(&informers.of::<PersistentVolume>(), |change| cluster_if(has_new_capacity(change), &change.key))
        .watch(&informers.of::<PersistentVolumeClaim>(), |change| cluster_if(awaits_node(change), &change.key))
        .spawn(tasks, Arc::new(Notifier(tunnels)));
}

fn cluster_if(is_affected: bool, key: &ObjectKey) -> Vec<ObjectKey> {
    if is_affected { vec![ObjectKey::new(key.cluster.clone(), "", "")] } else { Vec::new() }
}

fn has_new_capacity(change: &Change<PersistentVolume>) -> bool {
    let Some(before) = change.before.as_ref().and_then(|volume| volume.spec.as_ref()) else { return false };
    let Some(after) = change.after.as_ref().and_then(|volume| volume.spec.as_ref()) else { return false };
    before.capacity != after.capacity
}

fn awaits_node(change: &Change<PersistentVolumeClaim>) -> bool {
    let Some(status) = change.after.as_ref().and_then(|claim| claim.status.as_ref()) else { return false };
    status.conditions.iter().flatten().any(|condition| condition.type_ == "FileSystemResizePending")
}
