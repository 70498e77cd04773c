//! Notifies an owner when a container enters `CrashLoopBackOff`.

use super::OwnerWebhooks;
use super::outbox::{Crash, Notification};
use api::Cluster;
use api::account::{ROOT, account_of, workspace_of};
use controller_runtime::{Change, Informers, Store};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use std::sync::Arc;

pub(super) fn watch(webhooks: &Arc<OwnerWebhooks>, informers: &Informers) {
    let webhooks = Arc::downgrade(webhooks);
    let clusters = informers.of::<Cluster>().store().clone();
    informers.of::<Pod>().store().on_change(move |change| {
        if let Some(notification) = describe_crash(change, &clusters)
            && let Some(webhooks) = webhooks.upgrade()
        {
            webhooks.notify(account_of(&change.key.cluster).unwrap_or(ROOT), notification);
        }
    });
}

fn describe_crash(change: &Change<Pod>, clusters: &Store<Cluster>) -> Option<Notification> {
    // A Pod that is only loaded, as after a restart of the server, has not crashed again.
    let before = change.before.as_ref()?;
    let pod = change.after.as_ref()?;
    let status = crashing_container(pod)?;
    if pod.metadata.deletion_timestamp.is_some() || crashing_container(before).is_some() {
        return None;
    }
    // A node can write any name into the status, while those in the spec are validated.
    let spec = pod.spec.as_ref()?;
    let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let container = containers.find(|container| container.name == status.name)?;
    let key = &change.key;
    let siblings = clusters.in_cluster(workspace_of(&key.cluster));
    let cluster = siblings.iter().find(|cluster| cluster.status.logical_cluster.as_deref() == Some(&*key.cluster))?;
    let controller = pod.metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true));
    let last_exit = status.last_state.as_ref().and_then(|state| state.terminated.as_ref());
    Some(Notification::crash(&Crash {
        cluster: cluster.metadata.name.as_deref()?,
        namespace: &key.namespace,
        pod: &key.name,
        workload: controller.map_or(&*key.name, |controller| controller.name.as_str()),
        container: &container.name,
        exit_code: last_exit.map(|exit| exit.exit_code),
    }))
}

fn crashing_container(pod: &Pod) -> Option<&ContainerStatus> {
    let status = pod.status.as_ref()?;
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers.find(|container| {
        let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
        waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"))
    })
}
