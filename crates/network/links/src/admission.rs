//! Decides which peers may connect to a server, and how much data their connections may buffer.
//!
//! The decision precedes the handshake, so a refusal costs no key exchange and no signature.

mod accounts;
mod expected;
mod gate;

pub use self::expected::ExpectedNodes;
pub(crate) use self::expected::{pass_alpn, pass_for};

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use iroh::EndpointId;
use iroh::endpoint::{Connection, Incoming, IncomingAddr};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::accounts::Accounts;
use self::gate::{Dial, Gate};
use crate::Stream;

/// The state that the endpoints of one server process share. Clones share it too.
#[derive(Clone)]
pub struct Admission(Arc<Inner>);

struct Inner {
    gate: Mutex<Gate>,
    accounts: Mutex<Accounts>,
    expected_nodes_set: watch::Sender<()>,
    queue_delay: Box<dyn Fn() -> Duration + Send + Sync>,
}

/// The state of the gate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of peers that may be connecting at once.
    pub limit: usize,
    /// The peers that were recently refused, and have not been admitted since.
    pub waiting_peers: usize,
    /// The number of connections that have been refused.
    pub refusals: u64,
}

/// The sender of a connection's first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Source {
    /// A relay has authenticated the key.
    Key(EndpointId),
    Address(SocketAddr),
    Unknown,
}

impl Source {
    pub(crate) fn of(address: IncomingAddr) -> Self {
        match address {
            IncomingAddr::Relay { endpoint_id, .. } => Self::Key(endpoint_id),
            IncomingAddr::Ip(address) => Self::Address(address),
            _ => Self::Unknown,
        }
    }
}

/// The connections of an endpoint, without the one that is being decided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupancy {
    pub(crate) connections: usize,
    pub(crate) limit: usize,
}

/// The handshakes of an endpoint that have not ended, without the one that is being decided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handshakes {
    pub(crate) total: usize,
    pub(crate) of_source: usize,
    pub(crate) limit: usize,
}

/// The decision about a connection's first packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Admitted,
    Refused,
    /// A copy of the packet may arrive through a relay, which names its key. A refusal would end the dial before that.
    Deferred,
}

/// Counts a connection until it is dropped.
pub(crate) struct Registration {
    admission: Admission,
    connection: Connection,
}

impl Admission {
    /// `queue_delay` returns the time for which the tasks of this process wait for one of its `cpus`.
    pub fn new(cpus: NonZeroUsize, queue_delay: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner {
            gate: Mutex::new(Gate::new(cpus, Instant::now())),
            accounts: Mutex::default(),
            expected_nodes_set: watch::Sender::new(()),
            queue_delay: Box::new(queue_delay),
        }))
    }

    /// Returns the state of the gate. The limit follows the load only at this call and at a new connection.
    pub fn status(&self) -> Status {
        let queue_delay = (self.0.queue_delay)();
        self.0.gate.lock().status(queue_delay, Instant::now())
    }

    /// Replaces the nodes that have precedence. Their new connections are charged to their accounts.
    pub fn set_expected_nodes(&self, nodes: ExpectedNodes) {
        self.0.accounts.lock().expected.replace(nodes);
        self.0.expected_nodes_set.send_replace(());
    }

    #[cfg(feature = "relay")]
    pub(crate) fn expected_nodes(&self) -> ExpectedNodes {
        self.0.accounts.lock().expected.clone()
    }

    /// The receiver is notified of each call of [`Self::set_expected_nodes`].
    #[cfg(feature = "relay")]
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.expected_nodes_set.subscribe()
    }

    #[cfg(feature = "relay")]
    pub(crate) fn use_pass(&self, pass: &str, peer: EndpointId) {
        self.0.accounts.lock().expected.use_pass(pass, peer);
    }

    pub(crate) fn is_expected(&self, peer: EndpointId) -> bool {
        self.0.accounts.lock().expected.contains(peer)
    }

    /// Charges the connections of `peer` to `account`, until its last one closes. The peers without an account share
    /// the limits of one.
    pub fn charge(&self, peer: EndpointId, account: &str) {
        self.0.accounts.lock().charge(peer, account);
    }

    /// Returns the account that `peer` is charged to.
    pub fn account_of(&self, peer: EndpointId) -> Option<Arc<str>> {
        self.0.accounts.lock().account_of(peer)
    }

    /// Like [`Stream::raise_receive_window`], within the budget of the peer's account.
    pub fn raise_receive_window(&self, stream: &Stream) {
        if stream.is_native() {
            self.0.accounts.lock().raise_receive_window(&stream.connection().quic);
        }
    }

    /// Decides whether the handshake of a connection may begin.
    pub(crate) fn decide(
        &self,
        incoming: &Incoming,
        occupancy: Occupancy,
        handshakes: Handshakes,
        has_relays: bool,
    ) -> Decision {
        let source = Source::of(incoming.remote_addr());
        let now = Instant::now();
        let mut accounts = self.0.accounts.lock();
        let peer = match source {
            Source::Key(peer) => {
                if accounts.expected.has_unused_pass()
                    && let Some(pass) = expected::pass_of(incoming)
                {
                    accounts.expected.use_pass(&pass, peer);
                }
                Some(peer)
            }
            Source::Address(address) => accounts.peer_at(address, now),
            Source::Unknown => None,
        };
        let has_room = accounts.has_room(peer, occupancy);
        let dial = Dial {
            source,
            account: peer.and_then(|peer| accounts.presumed_account_of(peer)),
            is_expected: peer.is_some_and(|peer| accounts.expected.contains(peer)),
            is_served: peer.is_some_and(|peer| accounts.is_served(peer)),
        };
        drop(accounts);

        let queue_delay = (self.0.queue_delay)();
        let mut gate = self.0.gate.lock();
        if has_room && gate.admit(dial, handshakes, queue_delay, now) {
            return Decision::Admitted;
        }
        if peer.is_none() && has_relays && gate.defer(source, now) {
            return Decision::Deferred;
        }
        gate.record_refusal(source, now);
        Decision::Refused
    }

    /// Returns `None` if the account has no room. Without a relay, only the handshake tells whose connection it is.
    pub(crate) fn register(&self, connection: &Connection, occupancy: Occupancy) -> Option<Registration> {
        let mut accounts = self.0.accounts.lock();
        if !accounts.has_room(Some(connection.remote_id()), occupancy) {
            return None;
        }
        accounts.insert(connection);
        Some(Registration { admission: self.clone(), connection: connection.clone() })
    }
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Admission").finish_non_exhaustive()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.admission.0.accounts.lock().remove(&self.connection);
    }
}
