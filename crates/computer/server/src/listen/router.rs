//! Accepts the connections of a shared port, and passes each one to its service.
//!
//! The router consumes no bytes, so each service keeps its own TLS configuration, limits and client addresses.

use super::hello;
use super::routes::{Routes, Service};
use runtime::{BoxError, address_key};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use transport::drain::REGISTRATION_DELAY;
use transport::tcp::{Connection, Listener};

/// How long a client may take to send its ClientHello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection waits for a service that is starting, restarting or at its limit.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of routed connections that wait in the queue of one service.
const SERVICE_BACKLOG: usize = 64;

/// The routes of a port, and the queues of its services. It outlives the services, which restart with the controllers.
pub(super) struct Router {
    pub(super) address: SocketAddr,
    routes: Routes,
    queues: watch::Sender<BTreeMap<Service, mpsc::Sender<Connection>>>,
}

impl Router {
    pub(super) fn new(address: SocketAddr, routes: Routes) -> Arc<Self> {
        Arc::new(Self { address, routes, queues: watch::Sender::default() })
    }

    /// Returns the listener of a service, which replaces its previous one.
    pub(super) fn open(&self, service: Service) -> Listener {
        let (queue, listener) = Listener::shared(self.address, SERVICE_BACKLOG);
        self.queues.send_modify(|queues| drop(queues.insert(service, queue)));
        listener
    }

    /// Routes the connections of `socket`. A new one is never refused: at `max_unrouted`, an earlier one is closed.
    pub(super) async fn run(self: Arc<Self>, socket: Listener, max_unrouted: usize) -> Infallible {
        let mut unrouted = VecDeque::new();
        loop {
            let (stream, peer) = socket.acceptor("the shared port").accept().await;
            evict_if_full(&mut unrouted, max_unrouted);
            // A dual-stack socket reports an IPv4 client as `::ffff:a.b.c.d`.
            let (router, peer) = (self.clone(), SocketAddr::new(peer.ip().to_canonical(), peer.port()));
            let (drain, tracked) = (socket.drain().clone(), socket.drain().connection());
            let task = runtime::spawn(async move {
                if let Err(error) = tracked.run(router.route((stream, peer))).await {
                    tracing::debug!(%peer, %error, "cannot route a connection of the shared port");
                } else if drain.is_closed() {
                    // The drain must not finish before the service has registered the connection.
                    tokio::time::sleep(REGISTRATION_DELAY).await;
                }
            });
            unrouted.push_back((address_key(peer.ip()), task.abort_handle()));
        }
    }

    /// Passes all connections of `socket` to one service.
    pub(super) async fn forward(self: Arc<Self>, socket: Listener, service: Service) -> Infallible {
        loop {
            self.hand_off(service, socket.acceptor("the shared port").accept().await).await;
        }
    }

    async fn route(&self, connection: Connection) -> Result<(), BoxError> {
        let hello = timeout(HELLO_TIMEOUT, hello::peek(&connection.0)).await??;
        Ok(timeout(HANDOFF_TIMEOUT, self.hand_off(self.routes.service(&hello), connection)).await?)
    }

    /// Passes on a connection whose service is known.
    pub(super) async fn deliver(&self, service: Service, connection: Connection) -> std::io::Result<()> {
        Ok(timeout(HANDOFF_TIMEOUT, self.hand_off(service, connection)).await?)
    }

    /// Waits until the service runs and has room in its queue.
    async fn hand_off(&self, service: Service, mut connection: Connection) {
        let mut queues = self.queues.subscribe();
        loop {
            let queue = queues.borrow_and_update().get(&service).cloned();
            if let Some(queue) = queue {
                let Err(rejected) = queue.send(connection).await else { return };
                connection = rejected.0;
            }
            // This cannot fail, because `self` holds the sender.
            let _ = queues.changed().await;
        }
    }
}

/// Closes the oldest connection of the address that has the most, so that silent clients displace only themselves.
fn evict_if_full(unrouted: &mut VecDeque<(IpAddr, AbortHandle)>, capacity: usize) {
    if unrouted.len() >= capacity {
        unrouted.retain(|(_, task)| !task.is_finished());
    }
    if unrouted.len() < capacity {
        return;
    }
    let mut counts = HashMap::<IpAddr, usize>::new();
    for (address, _) in &*unrouted {
        *counts.entry(*address).or_default() += 1;
    }
    let highest_count = counts.values().max();
    let oldest = unrouted.iter().position(|(address, _)| counts.get(address) == highest_count);
    if let Some((_, task)) = oldest.and_then(|index| unrouted.remove(index)) {
        task.abort();
    }
}
