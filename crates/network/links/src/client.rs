//! Dials peers and pools the connections.
//!
//! Each pooled connection has a task that dials it, and closes it when it is idle or the peer has restarted. An endpoint
//! has one dial to each peer in flight.
//!
//! Connections use iroh (a peer-to-peer QUIC library). A ticket holds a peer's public key and addresses. For a ticket
//! without addresses, a discovery (pkarr) server supplies them. The optional guard then removes private addresses, to
//! prevent server-side request forgery.

mod retry_budget;

use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::Shared;
use futures_util::{FutureExt, StreamExt};
use iroh::EndpointAddr;
use iroh::address_lookup::{AddressLookup, PkarrResolver};
use iroh::endpoint::{
    ConnectOptions, ConnectingError, Connection, ConnectionError, QuicTransportConfig, TransportErrorCode,
};
use runtime::{Backoff, BackoffOptions, KeyedMutex};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::retry_budget::{NodeBudget, Outcome, RetryBudget};
use crate::admission::pass_alpn;
use crate::error::describe;
use crate::guard::Guard;
use crate::liveness::{self, FrameCounts, PingRate};
use crate::socket::Socket;
use crate::stream::{FULL_RECEIVE_WINDOW, Kind, Notice, SharedConnection};
use crate::{Endpoint, EndpointId, Error, PipeShare, Stream, Ticket, dumbpipe, probe};

/// The time limit for opening a stream, including the dial.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a named stream waits for room on an open connection.
const NAMED_STREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for one dial. It also caps QUIC's exponential backoff, so a peer that returns is found promptly.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without streams is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delays a client's dials after an error, including those that no retry budget counts, such as a failed discovery.
const DIAL_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(100), max: Duration::from_secs(2), factor: 2.0, jitter: 0.5 };
/// The time that an unresponsive connection gets to recover once a peer that cannot answer a probe is reachable.
const RECOVERY_PERIOD: Duration = Duration::from_secs(1);
/// That time passes in steps, so that a stall of this process does not use it up before the queued packets are read.
const RECOVERY_STEPS: u32 = 10;
/// How often an unresponsive connection is checked for a response.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time until the next probe, after the peer has confirmed that it has an unresponsive connection.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(10);

/// Opens streams to one peer. It connects on first use and again after a failure, and works from any tokio runtime.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) endpoint: Endpoint,
    pub(crate) ticket: Ticket,
    /// The endpoint that new streams go to. Clones share it.
    target: watch::Sender<Ticket>,
    /// Clones share it.
    dial_state: Arc<Mutex<DialState>>,
    detects_restarts: bool,
}

#[derive(Debug)]
struct DialState {
    backoff: Backoff,
    next_dial_at: Instant,
    ping_rate: PingRate,
}

impl DialState {
    fn new() -> Self {
        Self { backoff: Backoff::new(DIAL_BACKOFF), next_dial_at: Instant::now(), ping_rate: PingRate::High }
    }

    fn reset(&mut self) {
        *self = Self { ping_rate: self.ping_rate, ..Self::new() };
    }
}

#[derive(Clone, Copy)]
struct DialOptions {
    start_at: Instant,
    ping_rate: PingRate,
    detects_restarts: bool,
}

impl Client {
    pub(crate) fn new(endpoint: Endpoint, ticket: Ticket) -> Self {
        Self {
            endpoint,
            target: watch::Sender::new(ticket.clone()),
            ticket,
            dial_state: Arc::new(Mutex::new(DialState::new())),
            detects_restarts: true,
        }
    }

    /// Applies to later connections.
    pub(crate) fn set_ping_rate(&self, rate: PingRate) {
        self.dial_state.lock().ping_rate = rate;
    }

    fn record_dial(&self, result: &DialResult) {
        let mut state = self.dial_state.lock();
        match result {
            Ok(_) => state.reset(),
            Err(Error::Timeout) => {}
            Err(_) => state.next_dial_at = Instant::now() + state.backoff.next_delay(),
        }
    }

    fn dial_options(&self) -> DialOptions {
        let state = self.dial_state.lock();
        DialOptions {
            start_at: state.next_dial_at,
            ping_rate: state.ping_rate,
            detects_restarts: self.detects_restarts,
        }
    }

    /// Sends new streams to `target`, and keeps the open ones. Returns the former target, if it differs.
    pub(crate) fn set_target(&self, target: Ticket) -> Option<Ticket> {
        if self.has_target(&target) {
            return None;
        }
        tracing::info!(peer = %target.id().fmt_short(), "connecting to another endpoint of the server");
        self.dial_state.lock().reset();
        Some(self.target.send_replace(target))
    }

    pub(crate) fn has_target(&self, target: &Ticket) -> bool {
        *self.target.borrow() == *target
    }

    /// The peer's ticket.
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Keeps an unresponsive connection until QUIC's idle timeout, even if the peer accepts a new one.
    ///
    /// An overloaded peer of another program can be mistaken for a restarted one. Use this for
    /// streams that cannot be resumed. It applies to the connections that this client dials.
    pub fn without_restart_detection(self) -> Self {
        Self { detects_restarts: false, ..self }
    }

    /// Opens a stream for the protocol `alpn`.
    ///
    /// If the peer has crashed and restarted, streams on the old connection fail within seconds, and the next call
    /// reaches the new process.
    ///
    /// # Errors
    /// Fails if the ticket has no usable address, or the peer is unreachable or does not serve the protocol.
    pub async fn open(&self, alpn: &'static [u8]) -> Result<Stream, Error> {
        let open = async { open_stream(self.connection(alpn).await?, Kind::Native).await };
        timeout(OPEN_TIMEOUT, open).await.map_err(|_| Error::Timeout)?
    }

    /// Like [`open`](Self::open), but on the connection of the pipe protocol, which saves a connection. The caller keeps
    /// its data in flight within the share. Returns `None` if the peer accepts no such streams, or if the pipes
    /// have used up the connection's streams or window.
    ///
    /// # Errors
    /// Fails if the peer is unreachable or does not serve pipes. If it does not serve `alpn`, it resets the stream.
    pub async fn open_on_pipe(&self, alpn: &'static [u8]) -> Result<Option<(Stream, PipeShare)>, Error> {
        let open = async {
            let connection = self.connection(dumbpipe::ALPN).await?;
            if !connection.is_shared_pipe() {
                return Ok(None);
            }
            let share = connection.share.clone();
            let open_named = async {
                let mut stream = open_stream(connection, Kind::Named).await?;
                stream.write_alpn(alpn).await.map_err(|error| Error::Connect(describe(error)))?;
                Ok::<_, Error>(Some((stream, share)))
            };
            timeout(NAMED_STREAM_TIMEOUT, open_named).await.unwrap_or(Ok(None))
        };
        timeout(OPEN_TIMEOUT, open).await.map_err(|_| Error::Timeout)?
    }

    /// Returns a connection to the peer, which is not closed as idle while the caller holds it.
    pub(crate) async fn connection(&self, alpn: &'static [u8]) -> Result<Arc<SharedConnection>, Error> {
        let closed = || Error::Connect("the connection was closed".to_owned());
        let mut target = self.target.subscribe();
        loop {
            let (dial, is_new) = {
                // The borrow excludes a redirect, which would miss this dial.
                let ticket = target.borrow_and_update();
                self.endpoint.pool().get_or_dial((ticket.clone(), alpn), self.dial_options())
            };
            let dialed = tokio::select! {
                biased;
                _ = target.changed() => continue,
                dialed = dial => dialed.map_err(|_| closed())?,
            };
            if is_new {
                self.record_dial(&dialed);
            }
            match dialed?.upgrade() {
                connection if is_new => return connection.ok_or_else(closed),
                Some(connection) if is_reusable(&connection.quic) => return Ok(connection),
                _ => {}
            }
        }
    }
}

pub(crate) async fn open_stream(connection: Arc<SharedConnection>, kind: Kind) -> Result<Stream, Error> {
    Stream::open(connection, kind).await.map_err(|error| Error::Connect(describe(error)))
}

/// Whether another stream can be opened on a connection. The peer may be `dumbpipe`, iroh's TCP forwarding tool, which
/// accepts only one stream per connection.
fn is_reusable(connection: &Connection) -> bool {
    connection.close_reason().is_none() && connection.alpn() != dumbpipe::ALPN
}

/// A peer and an ALPN.
type PoolKey = (Ticket, &'static [u8]);
type DialResult = Result<Weak<SharedConnection>, Error>;
/// A dial that is in progress or complete.
type Dial = Shared<oneshot::Receiver<DialResult>>;

fn is_pending_or_reusable(dial: &Dial) -> bool {
    match dial.clone().now_or_never() {
        None => true,
        Some(Ok(Ok(connection))) => connection.upgrade().is_some_and(|connection| is_reusable(&connection.quic)),
        Some(_) => false,
    }
}

fn is_refusal(error: &ConnectingError) -> bool {
    matches!(
        error,
        ConnectingError::ConnectionError { source: ConnectionError::ConnectionClosed(close), .. }
            if close.error_code == TransportErrorCode::CONNECTION_REFUSED
    )
}

#[derive(Clone, Copy)]
enum Purpose {
    Traffic(PingRate),
    /// Has the ping rate of the connection in question.
    Probe(PingRate),
}

/// The outgoing connections of an endpoint.
pub(crate) struct Pool {
    socket: Socket,
    guard: Option<Guard>,
    discovery: Option<PkarrResolver>,
    /// Replaces the endpoint's configuration, which has the low rate.
    high_ping_rate: QuicTransportConfig,
    /// The runtime that bound the endpoint. It drives all connections.
    runtime: Handle,
    dials: Mutex<HashMap<PoolKey, Dial>>,
    /// Held during a dial, and during the delay before it.
    dial_locks: KeyedMutex<Ticket>,
    /// For the peers to which a dial has recently failed.
    retry_budgets: Mutex<HashMap<Ticket, RetryBudget>>,
    node_budget: Mutex<NodeBudget>,
    /// Each dial offers it.
    pass_alpn: Option<Vec<u8>>,
}

impl Pool {
    pub(crate) fn new(
        socket: Socket,
        guard: Option<Guard>,
        discovery: Option<PkarrResolver>,
        high_ping_rate: QuicTransportConfig,
        pass: Option<&str>,
    ) -> Arc<Self> {
        Arc::new(Self {
            socket,
            guard,
            discovery,
            high_ping_rate,
            runtime: Handle::current(),
            dials: Mutex::default(),
            dial_locks: KeyedMutex::default(),
            retry_budgets: Mutex::default(),
            node_budget: Mutex::default(),
            pass_alpn: pass.map(pass_alpn),
        })
    }

    /// Makes the dials to `endpoints` share one retry budget.
    pub(crate) fn set_server_endpoints(&self, endpoints: HashSet<EndpointId>) {
        self.node_budget.lock().set_endpoints(endpoints);
    }

    /// Forgets half of the failures of that budget.
    pub(crate) fn refund_half_of_budget(&self) {
        self.node_budget.lock().refund_half();
    }

    /// Whether `peer` is known to be running, and wants this endpoint to wait.
    pub(crate) fn is_refused_by(&self, peer: &Ticket) -> bool {
        self.retry_budgets.lock().get(peer).is_some_and(|budget| budget.is_refused(Instant::now()))
    }

    /// Returns the number of consecutive dials to `peer` that have timed out.
    pub(crate) fn timeouts(&self, peer: &Ticket) -> usize {
        self.retry_budgets.lock().get(peer).map_or(0, |budget| budget.timeouts)
    }

    pub(crate) fn forget_timeouts(&self, peer: &Ticket) {
        if let Some(budget) = self.retry_budgets.lock().get_mut(peer) {
            budget.timeouts = 0;
        }
    }

    fn record_outcome(&self, peer: &Ticket, outcome: Outcome) {
        let now = Instant::now();
        let node_delay = self.node_budget.lock().spend(peer.id(), outcome, now);
        let mut budgets = self.retry_budgets.lock();
        budgets.retain(|_, budget| !budget.is_expired(now));
        if outcome != Outcome::Connected || budgets.contains_key(peer) {
            budgets.entry(peer.clone()).or_insert_with(|| RetryBudget::new(now)).record(outcome, node_delay, now);
        }
    }

    /// Returns the counters of each connection to `peer`.
    pub(crate) fn frame_counts(&self, peer: &Ticket) -> Vec<FrameCounts> {
        let dials = self.dials.lock();
        let of_peer = dials.iter().filter(|((ticket, _), _)| ticket == peer);
        let connections = of_peer.filter_map(|(_, dial)| dial.clone().now_or_never()?.ok()?.ok()?.upgrade());
        connections.map(|connection| FrameCounts::of(&connection.quic)).collect()
    }

    /// Returns the open connection of the pipe protocol to `peer`, if it also carries HTTP.
    pub(crate) fn shared_pipe(&self, peer: &Ticket) -> Option<Arc<SharedConnection>> {
        let dial = self.dials.lock().get(&(peer.clone(), dumbpipe::ALPN))?.clone();
        let connection = dial.now_or_never()?.ok()?.ok()?.upgrade()?;
        (connection.is_shared_pipe() && is_reusable(&connection.quic)).then_some(connection)
    }

    /// Returns the dial for `key`, and whether this call started it.
    fn get_or_dial(self: &Arc<Self>, key: PoolKey, options: DialOptions) -> (Dial, bool) {
        let mut dials = self.dials.lock();
        if let Some(dial) = dials.get(&key).filter(|dial| is_pending_or_reusable(dial)) {
            return (dial.clone(), false);
        }
        let (sender, receiver) = oneshot::channel();
        let dial = receiver.shared();
        dials.insert(key.clone(), dial.clone());
        self.runtime.spawn(Arc::clone(self).run_connection(key, options, sender).boxed());
        (dial, true)
    }

    /// Removes the connections to a peer from the pool, and closes them after `grace_period`.
    pub(crate) fn retire(&self, peer: &Ticket, grace_period: Duration) {
        let mut dials = self.dials.lock();
        for (_, dial) in dials.extract_if(|(ticket, _), _| ticket == peer) {
            self.runtime.spawn(async move {
                sleep(grace_period).await;
                let Ok(Ok(connection)) = dial.await else { return };
                if let Some(connection) = connection.upgrade() {
                    connection.quic.close(0_u32.into(), b"");
                }
            });
        }
    }

    /// Dials, reports the result, and owns the connection until it closes.
    async fn run_connection(self: Arc<Self>, key: PoolKey, options: DialOptions, result: oneshot::Sender<DialResult>) {
        sleep_until(options.start_at).await;
        let connection = self.dial(&key, Purpose::Traffic(options.ping_rate)).await.map(SharedConnection::new);
        let _ = result.send(connection.as_ref().map(Arc::downgrade).map_err(Error::clone));
        if let Ok(connection) = connection {
            connection.quic.set_receive_window(FULL_RECEIVE_WINDOW);
            let closed = async {
                connection.notice.send_replace(Notice::receive(&connection.quic).await);
                connection.quic.closed().await
            };
            tokio::select! {
                error = closed => {
                    // The peer is shutting down, and its successor has refused nothing.
                    if matches!(&error, ConnectionError::ApplicationClosed(close) if close.reason.is_empty()) {
                        self.retry_budgets.lock().remove(&key.0);
                        self.node_budget.lock().reset_for(key.0.id());
                    }
                    connection.log_end(&describe(error));
                }
                () = self.monitor(&key, &connection, options) => {}
            }
        }
        // The entry may already belong to a newer dial.
        let mut dials = self.dials.lock();
        if !dials.get(&key).is_some_and(is_pending_or_reusable) {
            dials.remove(&key);
        }
    }

    /// Returns when the connection is idle, or after closing it because the peer has restarted.
    async fn monitor(&self, key: &PoolKey, connection: &Arc<SharedConnection>, options: DialOptions) {
        let mut last = FrameCounts::of(&connection.quic);
        while !connection.is_idle_for(IDLE_TIMEOUT) {
            let before_last = last;
            last = FrameCounts::of(&connection.quic);
            sleep(options.ping_rate.check_interval()).await;
            let is_unresponsive = || liveness::is_unresponsive(before_last, last, FrameCounts::of(&connection.quic));
            if !options.detects_restarts || !is_unresponsive() {
                continue;
            }
            let recovered = async {
                while is_unresponsive() {
                    sleep(RECOVERY_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                () = recovered => continue,
                () = self.until_restarted(key, &connection.quic, options.ping_rate) => {}
            }
            if is_unresponsive() {
                connection.log_end("the peer has restarted");
                return connection.quic.close(0_u32.into(), b"unresponsive");
            }
        }
        connection.log_end("it is idle");
    }

    /// Probes the peer until it turns out not to have `connection`. A peer that cannot tell has restarted if it accepts
    /// the probe while `connection` stays unresponsive, which the caller checks.
    async fn until_restarted(&self, key: &PoolKey, connection: &Connection, ping_rate: PingRate) {
        loop {
            let mut next_probe_at = Instant::now() + ping_rate.probe_interval();
            if let Ok(second) = self.dial(key, Purpose::Probe(ping_rate)).await {
                if second.alpn() != probe::ALPN {
                    break;
                }
                match timeout(DIAL_TIMEOUT, probe::ask(&second, connection)).await {
                    Ok(Some(false)) => return,
                    Ok(Some(true)) => next_probe_at = Instant::now() + CONFIRMATION_LIFETIME,
                    Ok(None) | Err(_) => {}
                }
            }
            sleep_until(next_probe_at).await;
        }
        for _ in 0..RECOVERY_STEPS {
            sleep(RECOVERY_PERIOD / RECOVERY_STEPS).await;
        }
    }

    /// Waits for the other dials to the peer, and for its retry budget.
    async fn dial(&self, (ticket, alpn): &PoolKey, purpose: Purpose) -> Result<Connection, Error> {
        let _lock = self.dial_locks.lock(ticket.clone()).await;
        let next_dial_at = self.retry_budgets.lock().get(ticket).map(|budget| budget.next_dial_at);
        if let Some(next_dial_at) = next_dial_at {
            sleep_until(next_dial_at).await;
        }
        let options = self.connect_options(alpn, purpose);
        let dial = async {
            let peer = self.resolve(ticket).await?;
            let iroh = self.socket.get().ok_or_else(|| Error::Connect("the endpoint is closed".to_owned()))?;
            let connecting = iroh.connect_with_opts(peer, alpn, options).await;
            let handshake = connecting.map_err(|error| Error::Connect(describe(error)))?;
            let result = handshake.await;
            match &result {
                Ok(_) => self.record_outcome(ticket, Outcome::Connected),
                Err(error) if is_refusal(error) => self.record_outcome(ticket, Outcome::Refused),
                Err(_) => self.record_outcome(ticket, Outcome::HandshakeFailed),
            }
            result.map_err(|error| Error::Connect(describe(error)))
        };
        let time_limit = match purpose {
            Purpose::Traffic(_) => DIAL_TIMEOUT,
            Purpose::Probe(ping_rate) => ping_rate.probe_timeout(),
        };
        let Ok(result) = timeout(time_limit, dial.boxed()).await else {
            self.record_outcome(ticket, Outcome::TimedOut);
            return Err(Error::Timeout);
        };
        result
    }

    fn connect_options(&self, alpn: &[u8], purpose: Purpose) -> ConnectOptions {
        let mut options = ConnectOptions::new();
        let mut additional_alpns = Vec::new();
        if alpn == dumbpipe::ALPN {
            additional_alpns.push(dumbpipe::SHARED_ALPN.to_vec());
        }
        match purpose {
            Purpose::Traffic(PingRate::High) => options = options.with_transport_config(self.high_ping_rate.clone()),
            Purpose::Traffic(PingRate::Low) => {}
            Purpose::Probe(_) => additional_alpns.push(probe::ALPN.to_vec()),
        }
        additional_alpns.extend(self.pass_alpn.clone());
        options.with_additional_alpns(additional_alpns)
    }

    /// Returns the addresses to dial. Discovery runs here rather than inside iroh, so that the guard sees its results.
    async fn resolve(&self, ticket: &Ticket) -> Result<EndpointAddr, Error> {
        let mut peer = ticket.0.clone();
        if peer.is_empty() {
            let lookup = self.discovery.as_ref().and_then(|discovery| discovery.resolve(peer.id));
            let record = lookup.ok_or(Error::NoAddress)?.next().await.ok_or(Error::NoAddress)?;
            peer.addrs = record.map_err(|error| Error::Connect(describe(error)))?.into_endpoint_addr().addrs;
        }
        match &self.guard {
            Some(guard) => guard.filter(peer).await,
            None => Ok(peer),
        }
    }
}
