//! Watches Services and NetworkPolicies, and keeps the node's DNS zone and firewall up to date.

mod readiness;

use super::dns_server::SharedZone;
use super::outbound::Outbound;
use super::state::{Cache, Firewall, LocalPod, NetworkState, ReadinessByService, highest_version};
use super::{NetworkConfig, connection_limits};
use crate::kernel_features::KernelFeatures;
use crate::watch::{WatchOptions, list_and_watch};
use controller_runtime::{ApiResource, Client, ListOptions};
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use node_api::peers::{self, PeerEvent};
use runtime::{BoxError, error_chain};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Minimum interval between firewall updates, so that a burst of changes is applied together.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The server ends the stream of Pod addresses earlier, so reaching this timeout means that the connection is dead.
const PEER_STREAM_TIMEOUT: Duration = peers::STREAM_LIFETIME.saturating_add(Duration::from_secs(30));

/// The node's network controller. Clones share state.
#[derive(Clone)]
pub(crate) struct NetworkController {
    client: Client,
    state: watch::Sender<NetworkState>,
    /// The generation of the state that the kernel enforces, or the error of the last update.
    applied: watch::Sender<Result<u64, String>>,
    /// The Services that the DNS zone and the kernel have, or `None` before the first rules.
    readiness: watch::Sender<Option<ReadinessByService>>,
    /// Absent in tests.
    pub(crate) outbound: Option<Arc<Outbound>>,
}

impl NetworkController {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            state: watch::Sender::default(),
            applied: watch::Sender::new(Ok(0)),
            readiness: watch::Sender::default(),
            outbound: None,
        }
    }

    /// Runs until cancelled.
    pub(crate) async fn run(self, config: NetworkConfig, zone: SharedZone) {
        tokio::join!(
            self.watch(|state| &mut state.services),
            self.watch(|state| &mut state.slices),
            self.watch(|state| &mut state.policies),
            self.watch_policy_peers(&config.node_name),
            self.apply_changes(&config, &zone),
            connection_limits::run(config.cluster_cidr),
        );
    }

    /// Adds or updates a Pod of this node.
    pub(crate) fn set_pod(&self, pod: &Pod, address: Ipv4Addr) {
        let local_pod = LocalPod::new(pod, address);
        if self.state.borrow().local_pods.get(&address) != Some(&local_pod) {
            self.update(|state| drop(state.local_pods.insert(address, local_pod)));
        }
    }

    pub(crate) fn remove_pod(&self, address: Ipv4Addr) {
        self.update(|state| drop(state.local_pods.remove(&address)));
    }

    /// Waits until the kernel has the rules for all earlier calls of [`Self::set_pod`], and for all NetworkPolicies that
    /// now exist in `namespace`. A Pod's containers must not start before that.
    pub(crate) async fn wait_until_enforced(&self, namespace: &str, timeout: Duration) -> Result<(), String> {
        let wait = async {
            // Pods and policies arrive on separate watches, so the cache may lack a policy that is older than the Pod.
            let policies = self.client.resource::<NetworkPolicy>();
            let (policies, _) = policies.list_versioned(namespace, &ListOptions::default()).await?;
            let version = Some(highest_version(&policies));
            let generation =
                self.state.subscribe().wait_for(|state| state.policies.version >= version).await?.generation;
            self.applied
                .subscribe()
                .wait_for(|applied| applied.as_ref().is_ok_and(|applied| *applied >= generation))
                .await?;
            Ok::<_, BoxError>(())
        };
        match tokio::time::timeout(timeout, wait).await {
            Ok(result) => result.map_err(|error| format!("cannot read NetworkPolicies: {}", error_chain(&*error))),
            Err(_) => Err(match &*self.applied.borrow() {
                Ok(_) => "timed out waiting for the node's Service and NetworkPolicy rules".to_owned(),
                Err(error) => format!("cannot write the node's nftables rules: {error}"),
            }),
        }
    }

    /// Returns the cached Services for whose namespace and name `filter` returns true.
    pub(crate) fn services(&self, filter: impl Fn(&str, &str) -> bool) -> Vec<Service> {
        let state = self.state.borrow();
        let selected = state.services.objects.iter().filter(|((namespace, name), _)| filter(namespace, name));
        selected.map(|(_, service)| service.clone()).collect()
    }

    fn update(&self, change: impl FnOnce(&mut NetworkState)) {
        self.state.send_modify(|state| {
            change(state);
            state.generation += 1;
        });
    }

    async fn watch<K: ApiResource>(&self, cache: fn(&mut NetworkState) -> &mut Cache<K>) {
        let (sender, mut changes) = mpsc::channel(64);
        let store_changes = async {
            while let Some(change) = changes.recv().await {
                self.update(|state| cache(state).apply(change));
            }
        };
        let watch = list_and_watch(self.client.clone(), ListOptions::default(), WatchOptions::default(), sender);
        tokio::join!(watch, store_changes);
    }

    /// Watches Namespaces and Pod addresses from the first NetworkPolicy on. Clusters without policies do not need
    /// them.
    async fn watch_policy_peers(&self, node_name: &str) {
        let _ = self.state.subscribe().wait_for(|state| !state.policies.objects.is_empty()).await;
        let watch_pods = async {
            loop {
                if let Ok(Err(error)) = tokio::time::timeout(PEER_STREAM_TIMEOUT, self.stream_peers(node_name)).await {
                    tracing::warn!(error = error_chain(&*error), "cannot watch the addresses of Pods");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        tokio::join!(self.watch(|state| &mut state.namespaces), watch_pods);
    }

    async fn stream_peers(&self, node_name: &str) -> Result<(), BoxError> {
        let path = format!("/nodes/{node_name}/{}", peers::ENDPOINT);
        let mut response = self.client.raw(http::Method::GET, &path, "application/json", bytes::Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(format!("the API server answered {}", response.status()).into());
        }
        let (mut buffer, mut peers, mut is_synced) = (Vec::new(), BTreeMap::new(), false);
        while let Some(frame) = response.frame().await {
            buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
            let Some(last_newline) = buffer.iter().rposition(|byte| *byte == b'\n') else { continue };
            for event in serde_json::Deserializer::from_slice(&buffer[..last_newline]).into_iter() {
                match event? {
                    PeerEvent::Set(uid, peer) => drop(peers.insert(uid, peer)),
                    PeerEvent::Removed(uid) => drop(peers.remove(&uid)),
                    PeerEvent::Synced => is_synced = true,
                }
            }
            buffer.drain(..=last_newline);
            if is_synced && self.state.borrow().peers != peers {
                self.update(|state| state.peers.clone_from(&peers));
            }
        }
        Ok(())
    }

    async fn apply_changes(&self, config: &NetworkConfig, zone: &SharedZone) {
        let mut changes = self.state.subscribe();
        let _ = changes.wait_for(|state| state.services.version.and(state.slices.version).is_some()).await;
        let new_firewall = || Firewall::new(KernelFeatures::get().has_conntrack_netlink);
        let mut firewall = new_firewall();
        loop {
            let (generation, ruleset, readiness) = {
                let state = changes.borrow_and_update();
                zone.set(state.zone(config));
                (state.generation, state.ruleset(config), state.readiness())
            };
            let is_changed = !firewall.is_known_to_have(&ruleset);
            if is_changed {
                let written = runtime::spawn_blocking(move || (firewall.apply(ruleset), firewall)).await;
                let result;
                (result, firewall) = written.unwrap_or_else(|panic| (Err(panic.into()), new_firewall()));
                if let Err(error) = result {
                    tracing::warn!(%error, "cannot write the nftables rules");
                    self.applied.send_modify(|applied| *applied = Err(error.to_string()));
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            self.applied.send_modify(|applied| *applied = Ok(generation));
            self.publish_readiness(readiness);
            if is_changed {
                tokio::time::sleep(MIN_UPDATE_INTERVAL).await;
            }
            // `self` holds the sender, so this cannot fail.
            let _ = changes.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::Change;
    use bytes::Bytes;
    use controller_runtime::{Body, Transport};
    use serde_json::{Value, json};

    fn policy() -> Value {
        json!({"metadata": {"namespace": "default", "name": "deny", "resourceVersion": "7"}})
    }

    /// An API server that answers every request with a list of one policy.
    struct OnePolicy;

    #[async_trait::async_trait]
    impl Transport for OnePolicy {
        async fn send(&self, _: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
            let list = json!({"metadata": {"resourceVersion": "9"}, "items": [policy()]}).to_string();
            Ok(http::Response::new(Body::new(list.map_err(|never| match never {}))))
        }
    }

    #[tokio::test]
    async fn a_new_pod_waits_for_policies_that_the_watch_has_not_delivered() {
        let controller = NetworkController::new(Client::new(Arc::new(OnePolicy), "cluster"));
        let wait_briefly = || controller.wait_until_enforced("default", Duration::from_millis(50));
        let mark_applied =
            || controller.applied.send_modify(|applied| *applied = Ok(controller.state.borrow().generation));
        controller.update(|state| state.policies.apply(Change::Listed(Vec::new())));
        mark_applied();
        assert!(wait_briefly().await.unwrap_err().contains("timed out"), "the policy is not in the cache");
        controller.update(|state| state.policies.apply(Change::Applied(test_support::from_value(policy()).unwrap())));
        assert!(wait_briefly().await.unwrap_err().contains("timed out"), "the policy is not in the kernel");
        mark_applied();
        assert_eq!(controller.wait_until_enforced("default", test_support::WAIT_TIMEOUT).await, Ok(()));
    }
}
