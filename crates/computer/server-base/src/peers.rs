//! Byte streams between replicas, with which a component passes work to the owner of a shard.
//!
//! The streams use the API server's port and its authentication of replicas. Each names a *service*.

mod calls;
pub mod messages;

pub use apiserver::routing::ReplicaStream as PeerStream;

use crate::ownership::{OWNER_TIMEOUT, Ownership};
use apiserver::routing::StreamHandler;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use replicas::{Route, Shard};
use runtime::{Shutdown, TaskSet};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The streams of one service may use the limit on open files divided by this number.
const FILE_LIMIT_DIVISOR: usize = 8;

#[derive(Clone)]
struct Service {
    handler: Arc<dyn Fn(PeerStream) -> BoxFuture<'static, ()> + Send + Sync>,
    permits: Arc<Semaphore>,
    shutdown: Shutdown,
}

/// The services that this replica offers. Clones share the same state.
#[derive(Clone, Default)]
pub struct Services(Arc<Mutex<BTreeMap<&'static str, Service>>>);

impl Services {
    /// Returns `None` if the service is unknown, has stopped or has its maximum of streams.
    pub fn handler(&self, name: &str) -> Option<StreamHandler> {
        let service = self.0.lock().get(name).filter(|service| !service.shutdown.is_triggered())?.clone();
        let permit = service.permits.clone().try_acquire_owned().ok()?;
        Some(Box::new(move |stream| {
            runtime::spawn(async move {
                service.shutdown.unless_triggered((service.handler)(stream)).await;
                drop(permit);
            });
        }))
    }
}

/// Opens and accepts streams. Clones share the same state.
#[derive(Clone)]
pub struct Peers {
    /// Carries the streams.
    pub server: apiserver::Server,
    /// Finds the owner of a shard.
    pub ownership: Ownership,
    /// The services of this replica.
    pub services: Services,
}

impl Peers {
    /// Passes each stream of the service `name` to `handler`, on a task of its own. When `tasks` shuts down, those
    /// tasks are cancelled and further streams are refused.
    pub fn serve<F>(
        &self,
        name: &'static str,
        tasks: &TaskSet,
        handler: impl Fn(PeerStream) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.ownership.replica().is_none() {
            return;
        }
        let (services, shutdown) = (self.services.0.clone(), tasks.shutdown().clone());
        let service = Service {
            handler: Arc::new(move |stream| handler(stream).boxed()),
            permits: Arc::new(Semaphore::new(crate::file_limit::soft_limit() / FILE_LIMIT_DIVISOR)),
            shutdown: shutdown.clone(),
        };
        services.lock().insert(name, service);
        // A stopped service must not keep its component in memory.
        runtime::spawn(async move {
            shutdown.triggered().await;
            services.lock().retain(|_, service| !service.shutdown.is_triggered());
        });
    }

    /// Connects to a service of the replica at `address`, on behalf of `client`.
    pub async fn open(&self, address: &str, service: &str, client: Option<IpAddr>) -> io::Result<PeerStream> {
        timeout(CONNECT_TIMEOUT, Box::pin(self.server.open_replica_stream(address, service, client))).await?
    }

    /// Connects to a service of a shard's owner, and retries during a failover. Returns `None` once this replica
    /// [owns](Ownership::owns) the shard. The caller must close the stream when its route ends, because a frozen owner
    /// does not.
    pub async fn open_to_owner(
        &self,
        shard: Shard,
        service: &str,
        client: Option<IpAddr>,
    ) -> io::Result<Option<(PeerStream, Route)>> {
        let connect = async {
            while !self.ownership.owns(shard) {
                if let Some(route) = self.ownership.wait_for_route(shard).await
                    && let Some(address) = route.remote.clone()
                {
                    let ended = route.ended.clone();
                    match ended.unless_triggered(self.open(&address, service, client)).await {
                        Some(Ok(stream)) => return Some((stream, route)),
                        Some(Err(error)) => tracing::debug!(%address, service, %error, "cannot connect to a replica"),
                        None => continue,
                    }
                }
                sleep(RETRY_INTERVAL).await;
            }
            None
        };
        let unreachable = || format!("the replica that owns shard {} cannot be reached", shard.index());
        timeout(OWNER_TIMEOUT, connect).await.map_err(|_| io::Error::new(ErrorKind::TimedOut, unreachable()))
    }
}
