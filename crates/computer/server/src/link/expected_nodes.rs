//! Tells the gate which peers are nodes, so that the dials of strangers cannot keep a node out.
//!
//! Each replica knows the rented and cloud nodes of all shards, because it may take them over, and new nodes dial the leader first.

use super::Link;
use super::bidder_keys::BidderKeys;
use super::credentials::account_of;
use super::mesh_keys::MeshKeys;
use cloud::CloudNodes;
use controller_runtime::{Client, Informers};
use links::admission::ExpectedNodes;
use market::Network;
use requester::NodeKeys;
use runtime::TaskSet;
use server_base::tasks::spawn_until_shutdown;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Each update visits all contracts.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(100);
const CLOUD_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `market` is set if the server rents nodes.
pub(crate) fn follow(
    link: &Link,
    client: &Client,
    informers: &Informers,
    market: Option<&Network>,
    cloud: Option<Arc<CloudNodes>>,
    tasks: &mut TaskSet,
) {
    let changed = Arc::new(Notify::new());
    let notifier = changed.clone();
    let rented = market.is_some().then(|| NodeKeys::watch(client, move || notifier.notify_one(), tasks));
    let bidders = market.map(|network| BidderKeys::watch(network.clone(), changed.clone(), tasks));
    let mesh_keys = MeshKeys::watch(informers, changed.clone());
    let admission = link.admission.clone();
    spawn_until_shutdown(tasks, "expected nodes", move || {
        let (admission, changed, rented, cloud) = (admission.clone(), changed.clone(), rented.clone(), cloud.clone());
        let bidders = bidders.clone();
        let mesh_keys = mesh_keys.clone();
        async move {
            loop {
                let mut expected = ExpectedNodes::default();
                // These come first, so that publishing the key of another node does not change its account.
                mesh_keys.add_to(&mut expected);
                if let Some(bidders) = &bidders {
                    bidders.add_to(&mut expected);
                }
                if let Some(rented) = &rented {
                    rented.add_to(&mut expected, account_of);
                }
                if let Some(cloud) = &cloud {
                    cloud.add_expected_nodes(&mut expected, account_of);
                }
                admission.set_expected_nodes(expected);
                sleep(MIN_UPDATE_INTERVAL).await;
                if cloud.is_some() {
                    let _ = timeout(CLOUD_POLL_INTERVAL, changed.notified()).await;
                } else {
                    changed.notified().await;
                }
            }
        }
    });
}
