//! Follows the cluster's [outbound setting](node_api::outbound), and reports the connections that `wget` was refused.

use super::Node;
use crate::machine::Guest;
use node_api::outbound::{BlockedConnection, MAX_REPORTED_CONNECTIONS, Request, Response, SERVICE};
use runtime::error_chain;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};

const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Outbound {
    pub(super) is_blocked: AtomicBool,
    /// The destinations that the server does not know yet.
    unreported: watch::Sender<Vec<String>>,
    request_lock: Mutex<()>,
}

impl Outbound {
    fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::SeqCst)
    }

    /// Whether a Pod may connect to `destination`. A refusal is reported.
    pub(crate) fn admits(&self, destination: &str) -> bool {
        if !self.is_blocked() {
            return true;
        }
        self.unreported.send_modify(|unreported| {
            unreported.push(destination.to_owned());
            unreported.truncate(MAX_REPORTED_CONNECTIONS);
        });
        false
    }
}

/// Reads the setting if it blocks, because the owner may have changed it just before the Pod was created.
pub(crate) async fn prepare_pod(node: &Node) {
    if node.guest.outbound.is_blocked() {
        call(node).await;
    }
}

pub(super) async fn run(node: &Node) -> Infallible {
    let Guest { outbound, heartbeats, .. } = &*node.guest;
    let mut heartbeats = heartbeats.subscribe();
    let mut unreported = outbound.unreported.subscribe();
    loop {
        let needs_call = tokio::select! {
            _ = heartbeats.changed() => heartbeats.borrow().blocks_outbound() == Some(!outbound.is_blocked()),
            _ = unreported.wait_for(|destinations| !destinations.is_empty()) => true,
        };
        if needs_call && !call(node).await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether the server has responded.
async fn call(node: &Node) -> bool {
    let outbound = &node.guest.outbound;
    let _lock = outbound.request_lock.lock().await;
    let destinations = outbound.unreported.borrow().clone();
    let describe = |destination: &String| BlockedConnection { destination: destination.clone(), pod: None };
    let request = Request { blocked: destinations.iter().map(describe).collect() };
    let response: Result<Response, _> =
        node.client.post_json(&format!("/nodes/{}/{SERVICE}", node.options.name), &request).await;
    match response {
        Ok(response) => {
            outbound.is_blocked.store(response.blocks_outbound, Ordering::SeqCst);
            outbound.unreported.send_modify(|unreported| unreported.retain(|other| !destinations.contains(other)));
            true
        }
        Err(error) => {
            tracing::debug!(error = error_chain(&error), "cannot read the outbound setting of a simulated node");
            false
        }
    }
}
