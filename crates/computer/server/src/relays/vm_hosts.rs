//! Maps the host names that this gateway's plain VMs have reported to the accounts that rent them.
//!
//! A replica knows only the rentals of its own accounts, so each one sends its names to the leader, which runs the relay.

use atproto::Url;
use jiff::Timestamp;
use parking_lot::Mutex;
use rental::{Rental, Rentals};
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use serde::{Deserialize, Serialize};
use server_base::forwarding::spawn_on_follower;
use server_base::peers::{PeerStream, Peers, messages};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

const SERVICE: &str = "vm-hosts";
/// A replica sends its names when they change, but at most and at least this often.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(250);
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The leader forgets the names of a replica that has been silent for this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The oldest rental that reports a name wins it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Claim {
    created_at: Timestamp,
    owner: String,
}

/// By host name.
type Claims = HashMap<String, Claim>;

/// The owners of the ingress relay's subscribers. Without renting, there are none.
pub(super) struct VmHosts {
    local: Option<Mutex<Index>>,
    /// The names of each replica that is connected.
    reported: Mutex<Vec<Weak<Mutex<Claims>>>>,
}

struct Index {
    rentals: Rentals,
    changes: broadcast::Receiver<String>,
    claims: Claims,
}

impl VmHosts {
    /// Creates the index, and accepts the reports of the other replicas.
    pub(super) fn start(rentals: Option<Rentals>, peers: &Peers, tasks: &TaskSet) -> Arc<Self> {
        let local = rentals.map(|rentals| {
            let changes = rentals.changes();
            Mutex::new(Index { claims: claims_by_host(&rentals.list_all()), changes, rentals })
        });
        let hosts = Arc::new(Self { local, reported: Mutex::default() });
        let receiver = hosts.clone();
        peers.serve(SERVICE, tasks, move |stream| receiver.clone().receive_reports(stream));
        hosts
    }

    async fn receive_reports(self: Arc<Self>, mut stream: PeerStream) {
        let claims = Arc::<Mutex<Claims>>::default();
        self.reported.lock().retain(|claims| claims.strong_count() > 0);
        self.reported.lock().push(Arc::downgrade(&claims));
        while let Ok(Ok(report)) = timeout(REPORT_TIMEOUT, messages::receive::<Claims>(&mut stream)).await {
            *claims.lock() = report;
        }
    }

    fn local_claim(&self, host: &str) -> Option<Claim> {
        let mut index = self.local.as_ref()?.lock();
        if !index.changes.is_empty() {
            index.changes = index.changes.resubscribe();
            index.claims = claims_by_host(&index.rentals.list_all());
        }
        index.claims.get(host).cloned()
    }
}

impl ingress_relay::Owners for VmHosts {
    fn owner(&self, host: &str) -> Option<String> {
        let replicas: Vec<_> = self.reported.lock().iter().filter_map(Weak::upgrade).collect();
        let reported = replicas.iter().filter_map(|claims| claims.lock().get(host).cloned());
        let oldest = reported.chain(self.local_claim(host)).min()?;
        Some(oldest.owner)
    }
}

impl std::fmt::Debug for VmHosts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VmHosts").finish_non_exhaustive()
    }
}

/// Sends the names of `rentals` to the leader, while that is another replica.
pub(super) fn report_to_leader(rentals: Rentals, peers: &Peers, tasks: &mut TaskSet) {
    let Some(owners) = peers.owners() else { return };
    let peers = peers.clone();
    spawn_on_follower(owners, tasks, "VM host names", move || report(rentals.clone(), peers.clone()));
}

async fn report(rentals: Rentals, peers: Peers) -> Result<(), BoxError> {
    let Some((mut stream, _)) = peers.open_to_owner(Shard::ROOT, SERVICE, None).await? else { return Ok(()) };
    loop {
        let mut changes = rentals.changes();
        timeout(REPORT_TIMEOUT, messages::send(&mut stream, &claims_by_host(&rentals.list_all()))).await??;
        sleep(MIN_REPORT_INTERVAL).await;
        let _ = timeout(MAX_REPORT_INTERVAL, changes.recv()).await;
    }
}

/// Returns the claim for each host name of the active rentals, which must be ordered by age.
fn claims_by_host(rentals: &[Rental]) -> Claims {
    let mut claims = HashMap::new();
    for rental in rentals.iter().filter(|rental| rental.is_active()) {
        let urls = rental.addresses.iter().filter_map(|report| Url::parse(&report.address).ok());
        for host in urls.filter(|url| url.scheme() == "https").filter_map(|url| url.domain().map(str::to_owned)) {
            claims
                .entry(host)
                .or_insert_with(|| Claim { created_at: rental.created_at, owner: rental.owner.to_string() });
        }
    }
    claims
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_name_belongs_to_the_oldest_active_rental_that_reports_it() {
        let rental = |owner: &str, phase: &str, address: &str| -> Rental {
            let rental = json!({
                "id": "vm-1", "owner": format!("did:web:{owner}.test"), "name": "a", "phase": phase, "cpus": 1,
                "memoryMib": 1, "diskMib": 1, "createdAt": "2026-01-01T00:00:00Z", "steps": [], "hostKeys": [],
                "labels": {}, "addresses": [{"address": "iroh://ticket"}, {"address": address, "tag": "web"}],
            });
            serde_json::from_value(rental).unwrap()
        };
        let claims = claims_by_host(&[
            rental("ann", "Releasing", "https://a.vms.test"),
            rental("bob", "Starting", "https://b.vms.test:8443"),
            rental("eve", "Ready", "https://b.vms.test"),
        ]);
        let owners: Vec<_> = claims.iter().map(|(host, claim)| (host.as_str(), claim.owner.as_str())).collect();
        assert_eq!(owners, [("b.vms.test", "did:web:bob.test")]);
    }
}
