//! Waits until the Pods of this node can reach a Service.

use super::{NetworkController, RETRY_DELAY};
use crate::net::services::Readiness;
use crate::net::state::ReadinessByService;
use controller_runtime::{ClientError, ListOptions};
use k8s_openapi::api::core::v1::{Node, Service};
use runtime::error_chain;
use std::time::Duration;

/// A Service that is deleted before the node has applied it causes no change, so a wait also checks at this interval.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

impl NetworkController {
    pub(super) fn publish_readiness(&self, readiness: ReadinessByService) {
        let is_changed = self.readiness.borrow().as_ref() != Some(&readiness);
        if is_changed {
            self.readiness.send_replace(Some(readiness));
        }
    }

    /// Waits until the node's DNS zone and rules have a ready endpoint of a Service, or until the Service does not exist.
    /// Calls `on_wait` if the Service is not ready.
    pub(crate) async fn wait_for_service(&self, namespace: &str, name: &str, own_node: &str, on_wait: impl FnOnce()) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut on_wait = Some(on_wait);
        let mut changes = self.readiness.subscribe();
        // `self` holds the sender, so this cannot fail.
        let _ = changes.wait_for(Option::is_some).await;
        loop {
            let readiness = changes.borrow_and_update().as_ref().and_then(|services| services.get(&key).cloned());
            let must_wait = match readiness {
                Some(readiness) => self.is_ready(&readiness, own_node).await.map(|is_ready| !is_ready),
                // Pods and Services arrive on separate watches, so the cache may lack a Service that is older than the Pod.
                None => self.client.get::<Service>(namespace, name).await.map(|service| service.is_some()),
            };
            match must_wait {
                Ok(false) => return,
                Ok(true) => {
                    if let Some(on_wait) = on_wait.take() {
                        on_wait();
                    }
                    let _ = tokio::time::timeout(RECHECK_INTERVAL, changes.changed()).await;
                }
                Err(error) => {
                    tracing::warn!(service = name, error = error_chain(&error), "cannot check a Service");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// A fork or a restore copies the EndpointSlices, which list the former Pods as ready until their controller has run.
    /// Nodes are not copied and their names are random, so an endpoint counts only if its node exists.
    async fn is_ready(&self, readiness: &Readiness, own_node: &str) -> Result<bool, ClientError> {
        let Readiness::OnNodes(names) = readiness else { return Ok(true) };
        if names.contains(own_node) {
            return Ok(true);
        }
        for name in names {
            // A node may list the other Nodes, but not get them.
            let selector = ListOptions::fields(format!("metadata.name={name}"));
            if !self.client.list::<Node>("", &selector).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Acts as if the node had applied one Service in the namespace `default`.
    #[cfg(test)]
    pub(crate) fn apply_test_service(&self, name: &str, endpoints: serde_json::Value) {
        self.update(|state| crate::net::tests::set_service(state, name, serde_json::json!({}), endpoints));
        self.publish_readiness(self.state.borrow().readiness());
    }
}
