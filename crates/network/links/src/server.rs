//! Accepts connections and streams within the endpoint's limits, and dispatches them by ALPN.
//!
//! The endpoint uses iroh (a peer-to-peer QUIC library), which identifies each peer by its public key (`EndpointId`).

use parking_lot::Mutex;
use runtime::{KeyedRefs, RefCounts, Shutdown};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use iroh::EndpointId;
use iroh::endpoint::{Connection, VarInt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::admission::{Admission, Decision, Handshakes, Occupancy, Source};
use crate::error::describe;
use crate::probe::{self, ConnectionName};
use crate::socket::Socket;
use crate::stream::{Kind, SharedConnection};
use crate::{Limits, Options, Stream, dumbpipe};

/// The time limit for the handshake of a connection, and for a probe. Clients give up after the same time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A peer that does not finish its handshakes can hold only this many.
const MAX_HANDSHAKES_PER_SOURCE: usize = 32;
const STREAM_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection without streams is closed after this time. Clients close theirs earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A peer can have this many streams even if more than half of the endpoint's are in use.
const GUARANTEED_STREAMS_PER_PEER: usize = 32;

/// The QUIC error code of a refused connection or stream.
pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);

/// Serves the streams of one protocol. Closures that return a future implement this trait.
pub trait Handler: Send + Sync + 'static {
    /// Serves one stream on a task of its own. The stream counts against the limits until the future completes.
    fn handle(&self, stream: Stream) -> BoxFuture<'static, ()>;
}

impl<F, R> Handler for F
where
    F: Fn(Stream) -> R + Send + Sync + 'static,
    R: Future<Output = ()> + Send + 'static,
{
    fn handle(&self, stream: Stream) -> BoxFuture<'static, ()> {
        Box::pin(self(stream))
    }
}

/// The handler of an ALPN, which takes either individual streams or whole connections.
#[derive(Clone)]
pub(crate) enum Protocol {
    Streams(Arc<dyn Handler>),
    Connections(Arc<dyn Fn(Connection) -> BoxFuture<'static, ()> + Send + Sync>),
}

/// The current use of an endpoint's [`Limits`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Incoming connections, including those in their handshake.
    pub connections: usize,
    /// Streams on these connections.
    pub streams: usize,
}

/// Counts its clones.
#[derive(Clone, Default)]
struct Counter(Arc<()>);

impl Counter {
    fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// The accepting side of an endpoint.
pub(crate) struct Server {
    socket: Socket,
    /// Closes all incoming connections.
    pub(crate) disconnect: Shutdown,
    pub(crate) admission: OnceLock<Admission>,
    limits: Limits,
    has_relays: bool,
    protocols: Mutex<BTreeMap<&'static [u8], Protocol>>,
    handshakes_by_source: KeyedRefs<Source>,
    connections_by_peer: KeyedRefs<EndpointId>,
    connection_names: KeyedRefs<ConnectionName>,
    streams_by_peer: KeyedRefs<EndpointId>,
    connections: Counter,
    streams: Counter,
}

impl Server {
    pub(crate) fn new(socket: Socket, options: &Options) -> Arc<Self> {
        Arc::new(Self {
            socket,
            disconnect: Shutdown::new(),
            admission: OnceLock::new(),
            limits: options.limits,
            has_relays: !options.relays.is_empty(),
            protocols: Mutex::default(),
            handshakes_by_source: KeyedRefs::default(),
            connections_by_peer: KeyedRefs::default(),
            connection_names: KeyedRefs::default(),
            streams_by_peer: KeyedRefs::default(),
            connections: Counter::default(),
            streams: Counter::default(),
        })
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage { connections: self.connections.count(), streams: self.streams.count() }
    }

    pub(crate) fn register(&self, alpn: &'static [u8], protocol: Protocol) {
        let mut protocols = self.protocols.lock();
        // dumbpipe is a TCP forwarding protocol with one stream per connection. Also serve our multi-stream variants.
        if alpn == dumbpipe::ALPN {
            protocols.insert(dumbpipe::MULTIPLEXED_ALPN, protocol.clone());
            protocols.insert(dumbpipe::SHARED_ALPN, protocol.clone());
        }
        protocols.insert(alpn, protocol);
        // TLS selects the first entry that the client offers, so the probe goes first, and dumbpipe last.
        let mut alpns: Vec<_> = protocols.keys().map(|alpn| alpn.to_vec()).collect();
        alpns.sort_by_key(|alpn| (alpn == dumbpipe::ALPN, alpn == dumbpipe::MULTIPLEXED_ALPN));
        alpns.insert(0, probe::ALPN.to_vec());
        if let Some(iroh) = self.socket.get() {
            iroh.set_alpns(alpns);
        }
    }

    /// Drops the handlers, which may hold clones of the endpoint and would otherwise keep it alive.
    pub(crate) fn clear(&self) {
        self.protocols.lock().clear();
    }

    fn stream_handler(&self, alpn: &[u8]) -> Option<Arc<dyn Handler>> {
        match self.protocols.lock().get(alpn)? {
            Protocol::Streams(handler) => Some(Arc::clone(handler)),
            Protocol::Connections(_) => None,
        }
    }

    /// Accepts connections until the endpoint closes.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut connections = JoinSet::new();
        let Some(iroh) = self.socket.get() else { return };
        let packet_runtime = self.socket.packet_runtime();
        while let Some(incoming) = iroh.accept().await {
            if self.disconnect.is_triggered() {
                // The client repeats its packet, which then reaches the next holder of the key.
                incoming.ignore();
                continue;
            }
            if self.protocols.lock().is_empty() {
                // The process is still starting. A refusal needs no key exchange, and tells the client to wait.
                incoming.refuse();
                continue;
            }
            while connections.try_join_next().is_some() {}
            let admission = self.admission.get();
            let occupancy = Occupancy { connections: connections.len(), limit: self.limits.connections };
            let is_full = occupancy.connections >= occupancy.limit;
            if is_full && admission.is_some() {
                // A refused node waits. One that gets no response looks for another endpoint of the server.
                incoming.ignore();
                continue;
            }
            let source = Source::of(incoming.remote_addr());
            let mut handshakes = Handshakes { total: 0, of_source: 0, limit: self.limits.handshakes };
            let permit = self.handshakes_by_source.try_acquire(source, |counts| {
                (handshakes.total, handshakes.of_source) = (counts.total, counts.of_key);
                counts.total < handshakes.limit && counts.of_key < MAX_HANDSHAKES_PER_SOURCE
            });
            let decision = match admission {
                _ if is_full || permit.is_none() => Decision::Refused,
                Some(admission) => admission.decide(&incoming, occupancy, handshakes, self.has_relays),
                None => Decision::Admitted,
            };
            if decision == Decision::Deferred {
                incoming.ignore();
                continue;
            }
            if decision != Decision::Admitted {
                incoming.refuse();
                continue;
            }
            let server = Arc::clone(&self);
            let packet_runtime = packet_runtime.clone();
            connections.spawn(async move {
                let _counted = server.connections.clone();
                let accepted = {
                    // This call spawns the task that drives the connection.
                    let _context = packet_runtime.enter();
                    incoming.accept()
                };
                let Ok(accepting) = accepted else { return };
                let handshake = timeout(HANDSHAKE_TIMEOUT, accepting).await;
                drop(permit);
                if let Ok(Ok(connection)) = handshake {
                    tokio::select! {
                        () = server.serve_connection(connection.clone(), occupancy) => {}
                        () = server.disconnect.triggered() => connection.close(0_u32.into(), b""),
                    }
                }
            });
        }
    }

    async fn serve_connection(self: &Arc<Self>, connection: Connection, occupancy: Occupancy) {
        let limit = self.limits.connections_per_peer;
        let Some(_permit) =
            self.connections_by_peer.try_acquire(connection.remote_id(), |counts| counts.of_key < limit)
        else {
            return connection.close(REFUSED, b"too many connections from this endpoint");
        };
        let _registration = match self.admission.get().map(|admission| admission.register(&connection, occupancy)) {
            Some(None) => return connection.close(REFUSED, b"too many connections of this account"),
            registration => registration,
        };
        if connection.alpn() == probe::ALPN {
            let is_open = |name| self.connection_names.try_acquire(name, |counts| counts.of_key > 0).is_some();
            let _ = timeout(HANDSHAKE_TIMEOUT, probe::answer(&connection, is_open)).await;
            return;
        }
        let _name = probe::name_of(&connection).map(|name| self.connection_names.acquire(name));
        let protocol = self.protocols.lock().get(connection.alpn()).cloned();
        match protocol {
            Some(Protocol::Streams(handler)) => self.serve_streams(SharedConnection::new(connection), handler).await,
            Some(Protocol::Connections(handler)) => handler(connection).await,
            None => connection.close(REFUSED, b"unknown protocol"),
        }
    }

    async fn serve_streams(self: &Arc<Self>, connection: Arc<SharedConnection>, handler: Arc<dyn Handler>) {
        loop {
            let (mut send, receive) = match timeout(IDLE_TIMEOUT, connection.quic.accept_bi()).await {
                Ok(Ok(halves)) => halves,
                Err(_) if !connection.is_idle_for(IDLE_TIMEOUT) => continue,
                Err(_) => return connection.log_end("it is idle"),
                Ok(Err(error)) => return connection.log_end(&describe(error)),
            };
            let peer = connection.quic.remote_id();
            let is_stranger = || self.admission.get().is_some_and(|admission| !admission.is_expected(peer));
            let is_allowed = |counts| admits_stream(counts, self.limits.streams, is_stranger);
            let Some(permit) = self.streams_by_peer.try_acquire(peer, is_allowed) else {
                let _ = send.reset(REFUSED);
                continue;
            };
            let accept = Stream::accept(Arc::clone(&connection), send, receive);
            let handler = Arc::clone(&handler);
            let server = Arc::downgrade(self);
            let counted = self.streams.clone();
            // A handler is never cancelled. It sees an I/O error when the connection closes.
            runtime::spawn(async move {
                let dispatch = async move {
                    let (mut stream, kind) = accept.await?;
                    let alpn = match kind {
                        Kind::Native => return Some((stream, Some(handler))),
                        Kind::Http => crate::http::ALPN.to_vec(),
                        Kind::Named => stream.read_alpn().await.ok()?,
                    };
                    Some((stream, server.upgrade()?.stream_handler(&alpn)))
                };
                match timeout(STREAM_HANDSHAKE_TIMEOUT, dispatch).await {
                    Ok(Some((stream, Some(handler)))) => handler.handle(stream).await,
                    Ok(Some((mut stream, None))) => stream.reset(),
                    Ok(None) | Err(_) => {}
                }
                drop(permit);
                drop(counted);
            });
        }
    }
}

/// Half of an endpoint's streams are kept for the peers that have few, so that one peer cannot take them all.
/// Keys are free to generate, so the last quarter is not for strangers.
fn admits_stream(counts: RefCounts, max_streams: usize, is_stranger: impl FnOnce() -> bool) -> bool {
    if counts.of_key >= GUARANTEED_STREAMS_PER_PEER {
        return counts.total < max_streams / 2;
    }
    let reserved_streams = max_streams / 4;
    counts.total < max_streams - reserved_streams || (counts.total < max_streams && !is_stranger())
}
