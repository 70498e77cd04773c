//! UDP forwarding. Each client is pinned to one backend, whose replies are relayed back.
//!
//! Replies must come from the endpoint's socket, so flows cannot outlive it. Withdrawing a route therefore drops UDP
//! clients immediately, whereas TCP connections are drained.
//!
//! An RUDP session exists in only one backend, and another backend may silently ignore its packets. When such a flow
//! expires, the proxy therefore tells the client to connect again.

use super::Limits;
use super::tcp::Backend;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};

const MAX_DATAGRAM_BYTES: usize = 1 << 16;

const MAX_QUEUED_REPLIES: usize = 256;

/// How many times per idle timeout expired flows are removed.
const SWEEPS_PER_TIMEOUT: u32 = 12;

/// A full flow table evicts 1/16 of its entries, which amortizes the cost of the scan.
const EVICTION_DIVISOR: usize = 16;

const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// The largest unanswered datagram that is resent to the next backend if the current one exits.
const MAX_RESEND_BYTES: usize = 2048;

/// How long an RUDP session stays with its backend after the route has moved. A subscriber would never leave by itself.
const RUDP_DRAIN: Duration = Duration::from_secs(2);

/// The association of one client with a backend.
struct Flow {
    backend_socket: Arc<UdpSocket>,
    backend_address: SocketAddr,
    /// Receives the backend's replies. Exits when the backend stops listening.
    reply_task: JoinHandle<()>,
    last_active: Instant,
    /// When the route moved to another backend.
    draining_since: Option<Instant>,
    /// The client's last datagram, until the backend replies.
    unanswered: Vec<u8>,
    /// Whether the client has started an RUDP session.
    is_rudp: bool,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.reply_task.abort();
    }
}

/// A client's address and the backend's reply, or `None` if the backend has exited.
type Reply = (SocketAddr, Option<Vec<u8>>);

impl Flow {
    async fn open(client: SocketAddr, backend_address: SocketAddr, reply_tx: mpsc::Sender<Reply>) -> io::Result<Self> {
        let unspecified =
            if backend_address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let backend_socket = Arc::new(UdpSocket::bind((unspecified, 0)).await?);
        backend_socket.connect(backend_address).await?;
        let task_socket = Arc::clone(&backend_socket);
        let reply_task = runtime::spawn(async move {
            while let Ok(datagram) = receive(&task_socket).await {
                if reply_tx.send((client, Some(datagram))).await.is_err() {
                    return;
                }
            }
            let _ = reply_tx.send((client, None)).await;
        });
        let unanswered = Vec::new();
        Ok(Self {
            backend_socket,
            backend_address,
            reply_task,
            last_active: Instant::now(),
            draining_since: None,
            unanswered,
            is_rudp: false,
        })
    }

    fn is_expired(&self, limits: Limits) -> bool {
        let drain = if self.is_rudp { limits.drain.min(RUDP_DRAIN) } else { limits.drain };
        let drained = self.draining_since.is_some_and(|draining_since| draining_since.elapsed() >= drain);
        drained || self.reply_task.is_finished() || self.last_active.elapsed() >= limits.idle
    }

    /// An expired RUDP flow remains until it is idle, so that the proxy can still disconnect its client.
    fn is_removable(&self, limits: Limits) -> bool {
        if self.is_rudp { self.last_active.elapsed() >= limits.idle } else { self.is_expired(limits) }
    }
}

async fn receive(backend_socket: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        // If the backend has exited, the socket has an error but does not become readable.
        let ready = backend_socket.ready(Interest::READABLE | Interest::ERROR).await?;
        if ready.is_error() && !ready.is_readable() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let mut datagram = vec![0; MAX_DATAGRAM_BYTES];
        match backend_socket.try_recv(&mut datagram) {
            Ok(length) => {
                datagram.truncate(length);
                // Many replies may be queued, and most are small.
                datagram.shrink_to_fit();
                return Ok(datagram);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Forwards datagrams forever. Dropping the future closes the endpoint.
pub(super) async fn relay(endpoint: UdpSocket, mut backend_rx: watch::Receiver<Backend>, limits: Limits) -> Infallible {
    let (reply_tx, mut replies) = mpsc::channel(MAX_QUEUED_REPLIES);
    let mut flows = Flows { by_client: HashMap::new(), reply_tx, limits };
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    // Use an interval, not a sleep, so that flows also expire under constant traffic.
    let mut sweep_timer = tokio::time::interval((limits.idle / SWEEPS_PER_TIMEOUT).max(ERROR_BACKOFF));
    sweep_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            received = endpoint.recv_from(&mut buffer) => {
                let backend_address = backend_rx.borrow().address();
                match received {
                    // Drop a datagram that cannot be forwarded. The next one selects a backend again.
                    Ok((length, client)) => _ = flows.forward(client, &buffer[..length], backend_address).await,
                    Err(_) => tokio::time::sleep(ERROR_BACKOFF).await,
                }
            }
            Some((client, reply)) = replies.recv() => match reply {
                Some(datagram) => {
                    flows.on_reply(client);
                    let _ = endpoint.send_to(&datagram, client).await;
                }
                None => {
                    let backend_address = backend_rx.borrow().address();
                    flows.on_backend_exit(client, backend_address).await;
                }
            },
            Ok(()) = backend_rx.changed() => {
                let backend_address = backend_rx.borrow_and_update().address();
                for flow in flows.by_client.values_mut() {
                    let is_current = Some(flow.backend_address) == backend_address;
                    flow.draining_since = if is_current { None } else { flow.draining_since.or(Some(Instant::now())) };
                }
            }
            _ = sweep_timer.tick(), if !flows.by_client.is_empty() => {
                flows.by_client.retain(|_, flow| !flow.is_removable(limits));
            }
        }
    }
}

struct Flows {
    by_client: HashMap<SocketAddr, Flow>,
    reply_tx: mpsc::Sender<Reply>,
    limits: Limits,
}

impl Flows {
    /// Forwards a datagram on the client's flow. If it has none or it has expired, opens one to the current backend.
    async fn forward(&mut self, client: SocketAddr, datagram: &[u8], backend: Option<SocketAddr>) -> io::Result<()> {
        let is_connect = cultmesh::is_connect(datagram);
        let current = self.by_client.get(&client);
        let is_expired = current.is_none_or(|flow| flow.is_expired(self.limits));
        if is_expired && !is_connect && current.is_some_and(|flow| flow.is_rudp) {
            if let Some(disconnect) = cultmesh::disconnect_reply(datagram) {
                // If the queue is full, the client's next packet gets the reply.
                let _ = self.reply_tx.try_send((client, Some(disconnect)));
            }
            return Ok(());
        }
        let has_moved = current.is_some_and(|flow| Some(flow.backend_address) != backend);
        if is_expired || (is_connect && has_moved) {
            self.by_client.remove(&client);
            let backend_address = backend.ok_or(io::ErrorKind::NotConnected)?;
            let max_flows = self.limits.max_connections as usize;
            if self.by_client.len() >= max_flows {
                self.evict_oldest();
            }
            let flow = match Flow::open(client, backend_address, self.reply_tx.clone()).await {
                Ok(flow) => flow,
                // The process may be out of file descriptors.
                Err(_) => {
                    self.evict_oldest();
                    Flow::open(client, backend_address, self.reply_tx.clone()).await?
                }
            };
            self.by_client.insert(client, flow);
        }
        let Some(flow) = self.by_client.get_mut(&client) else { return Ok(()) };
        flow.is_rudp |= is_connect;
        flow.last_active = Instant::now();
        flow.unanswered.clear();
        if datagram.len() <= MAX_RESEND_BYTES {
            flow.unanswered.extend_from_slice(datagram);
        }
        flow.backend_socket.send(datagram).await.map(drop)
    }

    /// Evicts the least recently active flows, at least one.
    fn evict_oldest(&mut self) {
        let mut last_active: Vec<Instant> = self.by_client.values().map(|flow| flow.last_active).collect();
        if !last_active.is_empty() {
            let cutoff_index = last_active.len() / EVICTION_DIVISOR;
            let (_, cutoff, _) = last_active.select_nth_unstable(cutoff_index);
            self.by_client.retain(|_, flow| flow.last_active > *cutoff);
        }
    }

    fn on_reply(&mut self, client: SocketAddr) {
        if let Some(flow) = self.by_client.get_mut(&client) {
            flow.last_active = Instant::now();
            flow.unanswered.clear();
        }
    }

    /// Resends the client's unanswered datagram to the new backend, if there is one.
    async fn on_backend_exit(&mut self, client: SocketAddr, backend: Option<SocketAddr>) {
        // The client may already have a new flow, and an RUDP client resends by itself.
        if self.by_client.get(&client).is_none_or(|flow| flow.is_rudp || !flow.reply_task.is_finished()) {
            return;
        }
        let flow = self
            .by_client
            .remove(&client)
            .filter(|flow| backend.is_some_and(|backend| backend != flow.backend_address));
        if let Some(flow) = flow.filter(|flow| !flow.unanswered.is_empty()) {
            let _ = self.forward(client, &flow.unanswered, backend).await;
        }
    }
}
