//! Lets every replica accept the clients of all clusters.
//!
//! The gateway, the SSH gateway and the ingress proxy forward by themselves, through [`Owners`]. The hosted relays and
//! the orders of certificates exist only on the leader, to which the other replicas pass that work.

use crate::peers::Peers;
use crate::tasks::spawn_until_shutdown;
use api::account::ROOT;
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use transport::owners::{Handler, Location, Owners, Pending};
use transport::tcp::Stream;

/// How often a replica checks whether it has become a follower.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Peers {
    /// Returns the handle for the components that forward, or `None` with the embedded store.
    pub fn owners(&self) -> Option<Arc<dyn Owners>> {
        self.ownership.replica()?;
        Some(Arc::new(ShardOwners(self.clone())))
    }
}

struct ShardOwners(Peers);

impl std::fmt::Debug for ShardOwners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardOwners").finish_non_exhaustive()
    }
}

impl Owners for ShardOwners {
    fn locate(&self, cluster: &str) -> Location {
        let (ownership, shard) = (&self.0.ownership, Shard::of(cluster));
        if ownership.owns(shard) {
            return Location::Local;
        }
        let Some(route) = ownership.route(shard) else { return Location::Unknown };
        route.remote.map_or(Location::Unknown, |address| Location::Remote { address, ended: route.ended })
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
        service: &'static str,
        client: IpAddr,
    ) -> Pending<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(Box::new(self.0.open(address, service, Some(client)).await?) as Box<dyn Stream>) })
    }

    fn serve(&self, service: &'static str, tasks: &TaskSet, handler: Handler) {
        self.0.serve(service, tasks, move |stream| {
            let client = stream.client_address().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            // `Peers` cancels only the wait for this task, so that the component can let its streams drain.
            let task = runtime::spawn(handler(Box::new(stream), client));
            async move { drop(task.await) }
        });
    }
}

/// Runs `work` whenever another replica is the leader, and cancels it when that replica no longer is.
pub fn spawn_on_follower<F>(
    owners: Arc<dyn Owners>,
    tasks: &mut TaskSet,
    name: &str,
    work: impl Fn() -> F + Clone + Send + 'static,
) where
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    spawn_until_shutdown(tasks, name, move || {
        let (owners, work) = (owners.clone(), work.clone());
        async move {
            loop {
                if let Location::Remote { ended, .. } = owners.locate(ROOT) {
                    let running = work();
                    ended.unless_triggered(running).await.transpose()?;
                }
                tokio::time::sleep(FOLLOWER_POLL_INTERVAL).await;
            }
        }
    });
}
