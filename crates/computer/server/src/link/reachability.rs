//! Tells each replica whether rented nodes can reach it.
//!
//! New nodes reach it through the link relay and the leader. A replica that lacks either
//! would otherwise take them for lost, and release them.

use futures_util::future::join_all;
use links::Endpoint;
use parking_lot::Mutex;
use runtime::TaskSet;
use server_base::peers::Peers;
use server_base::tasks::spawn_until_shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const SERVICE: &str = "link-reachability";
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// A replica that does not respond delays the next report to the others by this much.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// The time of the leader's last report that it is connected to the link relay. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Reachability(Arc<Mutex<Option<Instant>>>);

impl Reachability {
    /// Accepts the leader's reports until `tasks` shuts down.
    pub(super) fn receive_reports(peers: &Peers, tasks: &TaskSet) -> Self {
        let reachability = Self::default();
        let receiver = reachability.clone();
        peers.serve_calls(SERVICE, tasks, move |_| {
            receiver.record_report();
            std::future::ready(Ok(Vec::new()))
        });
        reachability
    }

    /// On the leader, reports to all replicas while `endpoint` is connected to the link relay.
    pub(super) fn send_reports(&self, endpoint: &Endpoint, peers: &Peers, tasks: &mut TaskSet) {
        let (reachability, endpoint, peers) = (self.clone(), endpoint.clone(), peers.clone());
        spawn_until_shutdown(tasks, "link reachability", move || {
            let (reachability, endpoint, peers) = (reachability.clone(), endpoint.clone(), peers.clone());
            async move {
                loop {
                    endpoint.online().await;
                    reachability.record_report();
                    let others = peers.ownership.others();
                    // A failure needs no handling, because the receiver notices that a report is missing.
                    join_all(others.iter().map(|address| timeout(REPORT_TIMEOUT, peers.call(address, SERVICE, &[]))))
                        .await;
                    sleep(REPORT_INTERVAL).await;
                }
            }
        });
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.0.lock().is_some_and(|reported_at| reported_at.elapsed() < REPORT_LIFETIME)
    }

    fn record_report(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}
