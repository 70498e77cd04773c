//! UDP forwarding. Each client is pinned to one backend, whose replies are relayed back.
//!
//! Replies must come from the endpoint's socket, so flows cannot outlive it. Withdrawing a route therefore drops UDP
//! clients immediately, whereas TCP connections are drained.

use super::Limits;
use super::tcp::Backend;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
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

/// The association of one client with a backend.
struct Flow {
    instance: Arc<UdpSocket>,
    address: SocketAddr,
    /// Receives the backend's replies. Exits when the backend stops listening.
    receiver: JoinHandle<()>,
    last_active: Instant,
    /// When the route moved to another backend.
    draining_since: Option<Instant>,
    /// The client's last datagram, until the backend replies.
    unanswered: Vec<u8>,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.receiver.abort();
    }
}

/// A client's address and the backend's reply, or `None` if the backend has exited.
type Reply = (SocketAddr, Option<Vec<u8>>);

impl Flow {
    async fn open(client: SocketAddr, address: SocketAddr, reply_tx: mpsc::Sender<Reply>) -> io::Result<Self> {
        let any = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let instance = Arc::new(UdpSocket::bind((any, 0)).await?);
        instance.connect(address).await?;
        let from = Arc::clone(&instance);
        let receiver = runtime::spawn(async move {
            while let Ok(answer) = receive(&from).await {
                if reply_tx.send((client, Some(answer))).await.is_err() {
                    return;
                }
            }
            let _ = reply_tx.send((client, None)).await;
        });
        let unanswered = Vec::new();
        Ok(Self { instance, address, receiver, last_active: Instant::now(), draining_since: None, unanswered })
    }

    fn is_expired(&self, limits: Limits) -> bool {
        let drained = self.draining_since.is_some_and(|draining_since| draining_since.elapsed() >= limits.drain);
        drained || self.receiver.is_finished() || self.last_active.elapsed() >= limits.idle
    }
}

async fn receive(instance: &UdpSocket) -> io::Result<Vec<u8>> {
    loop {
        instance.readable().await?;
        let mut answer = vec![0; MAX_DATAGRAM_BYTES];
        match instance.try_recv(&mut answer) {
            Ok(count) => {
                answer.truncate(count);
                // Many replies may be queued, and most are small.
                answer.shrink_to_fit();
                return Ok(answer);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

/// Forwards datagrams forever. Dropping the future closes the endpoint.
pub(super) async fn relay(endpoint: UdpSocket, mut backend: watch::Receiver<Backend>, limits: Limits) -> Infallible {
    let (reply_tx, mut replies) = mpsc::channel(MAX_QUEUED_REPLIES);
    let mut flows = Flows { by_client: HashMap::new(), reply_tx, limits };
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    // Use an interval, not a sleep, so that flows also expire under constant traffic.
    let mut sweep = tokio::time::interval((limits.idle / SWEEPS_PER_TIMEOUT).max(ERROR_BACKOFF));
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            received = endpoint.recv_from(&mut buffer) => {
                let address = backend.borrow().address();
                match received {
                    // Drop a datagram that cannot be forwarded. The next one selects a backend again.
                    Ok((count, client)) => _ = flows.forward(client, &buffer[..count], address).await,
                    Err(_) => tokio::time::sleep(ERROR_BACKOFF).await,
                }
            }
            Some((client, reply)) = replies.recv() => match reply {
                Some(answer) => {
                    flows.on_reply(client);
                    let _ = endpoint.send_to(&answer, client).await;
                }
                None => {
                    let address = backend.borrow().address();
                    flows.on_backend_exit(client, address).await;
                }
            },
            Ok(()) = backend.changed() => {
                let address = backend.borrow_and_update().address();
                for flow in flows.by_client.values_mut() {
                    flow.draining_since = if Some(flow.address) == address { None } else { flow.draining_since.or(Some(Instant::now())) };
                }
            }
            _ = sweep.tick(), if !flows.by_client.is_empty() => {
                flows.by_client.retain(|_, flow| !flow.is_expired(limits));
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
        if self.by_client.get(&client).is_none_or(|flow| flow.is_expired(self.limits)) {
            self.by_client.remove(&client);
            let address = backend.ok_or(io::ErrorKind::NotConnected)?;
            if self.by_client.len() >= self.limits.most_connections as usize {
                self.evict_oldest();
            }
            let flow = match Flow::open(client, address, self.reply_tx.clone()).await {
                Ok(flow) => flow,
                // The process may be out of file descriptors.
                Err(_) => {
                    self.evict_oldest();
                    Flow::open(client, address, self.reply_tx.clone()).await?
                }
            };
            self.by_client.insert(client, flow);
        }
        let Some(flow) = self.by_client.get_mut(&client) else { return Ok(()) };
        flow.last_active = Instant::now();
        flow.unanswered.clear();
        if datagram.len() <= MAX_RESEND_BYTES {
            flow.unanswered.extend_from_slice(datagram);
        }
        flow.instance.send(datagram).await.map(drop)
    }

    /// Evicts the least recently active flows, at least one.
    fn evict_oldest(&mut self) {
        let mut last_active: Vec<Instant> = self.by_client.values().map(|flow| flow.last_active).collect();
        if !last_active.is_empty() {
            let part = last_active.len() / EVICTION_DIVISOR;
            let (_, newest, _) = last_active.select_nth_unstable(part);
            self.by_client.retain(|_, flow| flow.last_active > *newest);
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
        // The client may already have a new flow.
        if self.by_client.get(&client).is_none_or(|flow| !flow.receiver.is_finished()) {
            return;
        }
        let flow = self.by_client.remove(&client).filter(|flow| backend.is_some_and(|backend| backend != flow.address));
        if let Some(flow) = flow.filter(|flow| !flow.unanswered.is_empty()) {
            let _ = self.forward(client, &flow.unanswered, backend).await;
        }
    }
}
