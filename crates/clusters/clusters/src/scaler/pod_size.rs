//! Tells whether a Pod that does not exist yet is too large for every node that its cluster has or can get.

use super::explain::Obstacle;
use super::simulation::new_node;
use super::{Scaler, scale_out};
use crate::observe::View;
use crate::settings::Settings;
use api::Cluster;
use controller_runtime::ObjectKey;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};
use scheduling::{Resources, requests};
use std::sync::Weak;
use std::time::Duration;

/// The longest wait for the caches and for the machine types of a cloud.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Applies the scaler's rule for the size of a Pod before the Pod is created.
#[derive(Clone, Debug)]
pub struct PodSizeCheck(pub(crate) Weak<Scaler>);

impl PodSizeCheck {
    /// Returns the limit that the Pod exceeds, or `None` if it may fit. `workspace` is the logical cluster that holds
    /// `cluster`, which need not exist yet.
    pub async fn exceeded_limit(&self, workspace: &str, cluster: &Cluster, spec: PodSpec) -> Option<String> {
        let scaler = self.0.upgrade()?;
        let key = ObjectKey::of(workspace, &cluster.metadata);
        let (view, settings) = tokio::time::timeout(READ_TIMEOUT, read(&scaler, &key, cluster)).await.ok()??;
        controller_runtime::compute(workspace, move || exceeded_limit(spec, &view, &settings)).await
    }
}

/// Returns `None` if the sizes of new nodes are unknown.
async fn read(scaler: &Scaler, key: &ObjectKey, cluster: &Cluster) -> Option<(View, Settings)> {
    scaler.claims.synced().await;
    scaler.nodes.synced().await;
    let offerings = if cluster.uses_cloud() { Some(scaler.provider.cloud_offerings().await?) } else { None };
    let options = scaler.defaults.borrow().apply_to(&scaler.options);
    let view = match &cluster.status.logical_cluster {
        Some(tenant) => scaler.caches.view_of_nodes(key, tenant, &options),
        None => View::default(),
    };
    Some((view, scaler.settings(key, cluster, &options, offerings.as_deref())))
}

/// A node that exists or is starting can be larger than a new one. Its Pods do not count, because they may leave.
fn exceeded_limit(spec: PodSpec, view: &View, settings: &Settings) -> Option<String> {
    let requested = requests(&spec);
    let is_large_enough = |node: &Node| {
        let allocatable = Resources::of(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
        requested.0.iter().all(|(resource, amount)| *amount <= allocatable.get(resource))
    };
    let claimed = view.machines.iter().map(|machine| new_node(&machine.claim.node, machine.machine_type, settings));
    if view.nodes.iter().cloned().chain(claimed).any(|node| is_large_enough(&node)) {
        return None;
    }
    let without_nodes =
        View { daemon_sets: view.daemon_sets.clone(), limit_ranges: view.limit_ranges.clone(), ..View::default() };
    let pod = Pod { spec: Some(spec), ..Pod::default() };
    match scale_out::type_for_requests(&pod, &requested, &without_nodes, settings) {
        Err(Obstacle::TooLarge(limit)) => Some(limit),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::accounts::NodeBudget;
    use crate::machine_type::MachineType;
    use api::ClusterSpec;
    use node_api::size::NodeSize;
    use serde_json::{Value, json};

    fn pod(cpu: &str, memory: &str) -> PodSpec {
        let requests = json!({"cpu": cpu, "memory": memory});
        serde_json::from_value(json!({"containers": [{"name": "app", "resources": {"requests": requests}}]})).unwrap()
    }

    fn settings(nodes: Value) -> Settings {
        let spec: ClusterSpec = serde_json::from_value(json!({"nodes": nodes})).unwrap();
        Settings::new(&Options::default(), &spec)
    }

    #[test]
    fn a_pod_is_too_large_only_above_the_largest_new_node() {
        let small = settings(json!({"memoryMiB": 512}));
        let large = settings(json!({"memoryMiB": 32_768}));
        let mut of_account = large.clone();
        let budget = NodeBudget { limit: 1, used_elsewhere: 1, replaced_elsewhere: 0 };
        of_account.limit_to_account(&Options::default(), budget);
        let default = settings(json!({}));
        for (settings, cpu, memory, expected) in [
            (&default, "4", "7885Mi", None),
            (&default, "1", "512Gi", Some("memory 512Gi, but the largest node has 7885Mi")),
            (&default, "5", "64Mi", Some("cpu 5, but the largest node has 4")),
            (&small, "1", "422Mi", Some("the largest node has 421Mi")),
            (&large, "1", "16Gi", None),
            (&of_account, "1", "16Gi", Some("the largest node has 7885Mi")),
            (&of_account, "1", "4Gi", None),
        ] {
            let limit = exceeded_limit(pod(cpu, memory), &View::default(), settings);
            assert_eq!(limit.is_some(), expected.is_some(), "{cpu} {memory}: {limit:?}");
            assert!(limit.unwrap_or_default().contains(expected.unwrap_or_default()), "{cpu} {memory}");
        }
    }

    #[test]
    fn a_larger_node_that_exists_can_hold_the_pod() {
        let settings = settings(json!({"memoryMiB": 512}));
        let size = NodeSize { cpus: 8, memory_mib: 32 << 10, disk_mib: 20 << 10 };
        let node = new_node("large", MachineType { size, ..MachineType::default() }, &settings);
        let view = View { nodes: vec![node], ..View::default() };
        assert_eq!(exceeded_limit(pod("8", "16Gi"), &view, &settings), None);
        assert!(exceeded_limit(pod("8", "32Gi"), &view, &settings).is_some());
    }
}
