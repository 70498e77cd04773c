//! Dials peers and pools the connections.
//!
//! Each pooled connection has a task that dials it, and closes it when it is idle or the peer has restarted.
//!
//! Connections use iroh (a peer-to-peer QUIC library). A ticket holds a peer's public key and addresses. For a ticket
//! without addresses, a discovery (pkarr) server supplies them. The optional guard then removes private addresses, to
//! prevent server-side request forgery.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::Shared;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use iroh::EndpointAddr;
use iroh::address_lookup::{AddressLookup, PkarrResolver};
use iroh::endpoint::{ConnectOptions, Connection, QuicTransportConfig};
use runtime::{Backoff, BackoffOptions};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep, sleep_until, timeout};

use crate::error::describe;
use crate::guard::Guard;
use crate::liveness::{self, FrameCounts, PingRate};
use crate::socket::Socket;
use crate::stream::{FULL_RECEIVE_WINDOW, Notice, SharedConnection};
use crate::{Endpoint, Error, Stream, Ticket, dumbpipe};

/// The time limit for opening a stream, including the dial.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for one dial. It also caps QUIC's exponential backoff, so a peer that returns is found promptly.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without streams is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Delays the dials that follow a failed one. Handshakes are expensive, and the peer may have refused because of overload.
const DIAL_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(100), max: Duration::from_secs(2), factor: 2.0, jitter: 0.5 };
/// The time that an unresponsive connection gets to recover once its peer is known to be reachable.
const RECOVERY_PERIOD: Duration = Duration::from_secs(1);
/// That time passes in steps, so that a stall of this process does not use it up before the queued packets are read.
const RECOVERY_STEPS: u32 = 10;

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
    /// The number of failed dials since the last successful one.
    failures: usize,
    backoff: Backoff,
    next_dial_at: Instant,
    ping_rate: PingRate,
}

impl DialState {
    fn new() -> Self {
        Self {
            failures: 0,
            backoff: Backoff::new(DIAL_BACKOFF),
            next_dial_at: Instant::now(),
            ping_rate: PingRate::High,
        }
    }

    fn reset(&mut self) {
        *self = Self { ping_rate: self.ping_rate, ..Self::new() };
    }
}

#[derive(Clone, Copy)]
struct DialOptions {
    start_at: Instant,
    ping_rate: PingRate,
    probe_interval: Duration,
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

    /// Returns the number of consecutive dials that have failed since the last call.
    pub(crate) fn take_failed_dials(&self) -> usize {
        std::mem::take(&mut self.dial_state.lock().failures)
    }

    /// Applies to later connections. Those for HTTP keep the high rate of pings, because a follower observes the peer on them.
    pub(crate) fn set_ping_rate(&self, rate: PingRate) {
        self.dial_state.lock().ping_rate = rate;
    }

    fn record_dial(&self, result: &DialResult) {
        let mut state = self.dial_state.lock();
        match result {
            Ok(_) => state.reset(),
            Err(Error::Timeout) => state.failures += 1,
            Err(_) => {
                state.failures += 1;
                state.next_dial_at = Instant::now() + state.backoff.next_delay();
            }
        }
    }

    fn dial_options(&self, alpn: &[u8]) -> DialOptions {
        let state = self.dial_state.lock();
        let ping_rate = if alpn == crate::http::ALPN { PingRate::High } else { state.ping_rate };
        let probe_interval = state.ping_rate.probe_interval();
        DialOptions { start_at: state.next_dial_at, ping_rate, probe_interval, detects_restarts: self.detects_restarts }
    }

    /// Sends new streams to `target`, and closes the connections to the former target after `grace_period`.
    pub(crate) fn redirect(&self, target: Ticket, grace_period: Duration) {
        if *self.target.borrow() == target {
            return;
        }
        tracing::info!(peer = %target.id().fmt_short(), "connecting to another endpoint of the server");
        self.dial_state.lock().reset();
        let former = self.target.send_replace(target);
        self.endpoint.pool().retire(&former, grace_period);
    }

    /// The peer's ticket.
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Keeps an unresponsive connection until QUIC's idle timeout, even if the peer accepts a new one.
    ///
    /// An overloaded peer can be mistaken for a restarted one. Use this for streams that cannot be resumed. It applies
    /// to the connections that this client dials.
    #[must_use]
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
        let open =
            async { Stream::open(self.connection(alpn).await?).await.map_err(|error| Error::Connect(describe(error))) };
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
                self.endpoint.pool().get_or_dial((ticket.clone(), alpn), self.dial_options(alpn))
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
}

impl Pool {
    pub(crate) fn new(
        socket: Socket,
        guard: Option<Guard>,
        discovery: Option<PkarrResolver>,
        high_ping_rate: QuicTransportConfig,
    ) -> Arc<Self> {
        Arc::new(Self { socket, guard, discovery, high_ping_rate, runtime: Handle::current(), dials: Mutex::default() })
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
    fn retire(&self, peer: &Ticket, grace_period: Duration) {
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
        let connection = self.dial(&key, options.ping_rate).await.map(SharedConnection::new);
        let _ = result.send(connection.as_ref().map(Arc::downgrade).map_err(Error::clone));
        if let Ok(connection) = connection {
            connection.quic.set_receive_window(FULL_RECEIVE_WINDOW);
            let closed = async {
                connection.notice.send_replace(Notice::receive(&connection.quic).await);
                connection.quic.closed().await
            };
            tokio::select! {
                error = closed => connection.log_end(&describe(error)),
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
    ///
    /// A restarted peer ignores the packets of its old connections, which looks the same as a network outage. If a
    /// second connection succeeds while the first stays unresponsive, the peer has restarted.
    async fn monitor(&self, key: &PoolKey, connection: &Arc<SharedConnection>, options: DialOptions) {
        let mut last = FrameCounts::of(&connection.quic);
        while !connection.is_idle_for(IDLE_TIMEOUT) {
            let before_last = last;
            last = FrameCounts::of(&connection.quic);
            sleep(options.ping_rate.check_interval()).await;
            let is_unresponsive = || liveness::is_unresponsive(before_last, last, FrameCounts::of(&connection.quic));
            if !options.detects_restarts {
                continue;
            }
            let is_reachable = self.accepts_connection_while(key, options.probe_interval, is_unresponsive).await;
            if is_reachable {
                for _ in 0..RECOVERY_STEPS {
                    sleep(RECOVERY_PERIOD / RECOVERY_STEPS).await;
                }
                if is_unresponsive() {
                    connection.log_end("the peer accepts a new connection but not this one, so it has restarted");
                    return connection.quic.close(0_u32.into(), b"unresponsive");
                }
            }
        }
        connection.log_end("it is idle");
    }

    /// Dials until a connection succeeds or `is_wanted` is false, and for at most [`DIAL_TIMEOUT`].
    ///
    /// The dials can overlap. QUIC doubles the pause between the packets of each, so a single one finds a peer that
    /// takes over after seven seconds up to four seconds late.
    async fn accepts_connection_while(&self, key: &PoolKey, interval: Duration, is_wanted: impl Fn() -> bool) -> bool {
        let mut dials = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let probe = async {
            while is_wanted() {
                tokio::select! {
                    _ = ticks.tick() => dials.push(self.dial(key, PingRate::Low)),
                    Some(Ok(_)) = dials.next() => return true,
                }
            }
            false
        };
        timeout(DIAL_TIMEOUT, probe).await.unwrap_or(false)
    }

    async fn dial(&self, (ticket, alpn): &PoolKey, ping_rate: PingRate) -> Result<Connection, Error> {
        let mut options = ConnectOptions::new();
        if ping_rate == PingRate::High {
            options = options.with_transport_config(self.high_ping_rate.clone());
        }
        if *alpn == dumbpipe::ALPN {
            options = options.with_additional_alpns(vec![dumbpipe::MULTIPLEXED_ALPN.to_vec()]);
        }
        let dial = async {
            let peer = self.resolve(ticket).await?;
            let iroh = self.socket.get().ok_or_else(|| Error::Connect("the endpoint is closed".to_owned()))?;
            let connecting = iroh.connect_with_opts(peer, alpn, options).await;
            let handshake = connecting.map_err(|error| Error::Connect(describe(error)))?;
            handshake.await.map_err(|error| Error::Connect(describe(error)))
        };
        timeout(DIAL_TIMEOUT, dial.boxed()).await.map_err(|_| Error::Timeout)?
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
