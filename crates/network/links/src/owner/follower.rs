//! Keeps a client directed at the owner of its key.
//!
//! The follower always has a request open at the owner. While that request fails, it also asks the other replicas, at
//! growing intervals. An owner that refuses connections, or acknowledges packets after a timeout, is running but busy, so
//! the client waits for it. Only a new owner ends open streams. A request uses the client's connection of the pipe protocol
//! if there is one.
//!
//! | Response | New streams go to | The former connections close |
//! | --- | --- | --- |
//! | From the owner | The owner that it names | After [`HANDOVER_GRACE_PERIOD`] |
//! | From an owner that ignores further connections | The server's ticket | When they fail or are idle |
//! | From another replica, with a new owner | That owner | Immediately, because a failed owner does not close them |
//! | From another replica, with the same owner | The server's ticket, whose endpoint forwards them | When they fail or are idle |

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Request, StatusCode};
use runtime::{Backoff, BackoffOptions};
use tokio::time::{Instant, sleep, timeout};

use super::{Assignment, CREDENTIAL_HEADER, KEY_HEADER, KNOWN_OWNER_HEADER, LONG_WAIT_HEADER, MAX_LONG_WAIT, PATH};
use crate::client::open_stream;
use crate::liveness::PingRate;
use crate::stream::{Kind, SharedConnection};
use crate::{Client, EndpointId, Error, Ticket, liveness};

/// The time that a former owner gets to finish its requests.
const HANDOVER_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A request fails if its dial takes this long. The dial continues, so the next request can use it.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The time limit for a response, in addition to a long wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// While the owner is busy, the other replicas are asked after this time. They may be just as busy.
const MAX_DELAY_WITH_BUSY_OWNER: Duration = Duration::from_secs(30);
const BUSY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(1), max: Duration::from_secs(15), factor: 1.3, jitter: 0.5 };
/// Delays the first request to another replica. It grows each time that the owner fails and turns out to be the same.
const SUSPICION_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(500), max: Duration::from_secs(30), factor: 3.0, jitter: 1.0 };
/// Limits the rate of requests while two replicas name each other.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between requests to a server without replicas. It can get some while the client runs.
const INTERVAL_WITHOUT_REPLICAS: Duration = Duration::from_secs(60);
/// If more dials time out while the requests succeed, the owner is at its limit of connections.
const MAX_DIAL_TIMEOUTS: usize = 1;
/// Each return to an owner that is still at its limit interrupts the client.
const INTERVAL_WITH_FULL_OWNER: Duration = Duration::from_secs(600);
/// Enough for a thousand replicas.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Redirects a [`Client`] and its clones.
#[derive(Debug)]
pub struct Follower {
    client: Client,
    key: String,
    credential: Option<String>,
    assignment: Assignment,
    /// The time until the next request.
    pause: Duration,
    suspicion: Backoff,
    /// Whether an endpoint of the server has accepted requests on a connection of the pipe protocol.
    has_shared_pipe: AtomicBool,
}

impl Follower {
    /// Asks the server once for the owner of `key`. If that fails, `client` keeps the server's ticket until
    /// [`run`](Self::run) finds the owner. The credential is valid only for the client's endpoint, so it is no secret.
    pub async fn start(client: Client, key: String, credential: Option<String>) -> Self {
        let server = client.ticket().id();
        let assignment = Assignment::new(server, Vec::new());
        let suspicion = Backoff::new(SUSPICION_BACKOFF);
        let has_shared_pipe = AtomicBool::new(false);
        let mut follower =
            Self { client, key, credential, assignment, pause: MIN_INTERVAL, suspicion, has_shared_pipe };
        follower.share_retry_budget();
        if let Ok(assignment) = follower.ask(server, None).await {
            follower.accept(assignment, HANDOVER_GRACE_PERIOD);
        }
        follower
    }

    /// Follows the changes of the owner.
    pub async fn run(mut self) -> Infallible {
        let mut recovered_at = Instant::now();
        loop {
            sleep(self.pause).await;
            let owner = self.assignment.owner;
            match self.ask(owner, Some(owner)).await {
                Ok(assignment) if assignment.owner == owner && self.is_owner_full() => {
                    self.use_servers_ticket(assignment, INTERVAL_WITH_FULL_OWNER);
                    self.forget_timeouts();
                }
                Ok(assignment) => self.accept(assignment, HANDOVER_GRACE_PERIOD),
                Err(error) => {
                    let delay = self.suspicion.next_delay_after(recovered_at.elapsed());
                    let acks_at_timeout = (error == Error::Timeout).then(|| self.owner_acks());
                    self.recover(delay, acks_at_timeout).await;
                    recovered_at = Instant::now();
                    // Those of an owner that was down do not show that it is full.
                    self.forget_timeouts();
                }
            }
        }
    }

    /// Asks the owner and, after `delay`, the other replicas, until one of them responds.
    async fn recover(&mut self, delay: Duration, acks_at_timeout: Option<u64>) {
        tokio::select! {
            biased;
            assignment = self.ask_owner() => self.accept(assignment, HANDOVER_GRACE_PERIOD),
            assignment = self.ask_others(delay, acks_at_timeout) => {
                if assignment.owner != self.assignment.owner {
                    self.accept(assignment, Duration::ZERO);
                } else if !self.is_owner_busy(acks_at_timeout) {
                    self.use_servers_ticket(assignment, MIN_INTERVAL);
                }
            }
        }
    }

    /// `acks_at_timeout` is `None` if the owner's request has failed for another reason than a timeout.
    fn is_owner_busy(&self, acks_at_timeout: Option<u64>) -> bool {
        let is_slow = acks_at_timeout.is_some_and(|acks| self.owner_acks() > acks);
        is_slow || self.client.endpoint.pool().is_refused_by(&self.owner_ticket())
    }

    fn owner_acks(&self) -> u64 {
        liveness::total_acks(&self.client.endpoint.pool().frame_counts(&self.owner_ticket()))
    }

    fn share_retry_budget(&self) {
        let endpoints = self.assignment.replicas.iter().copied().chain([self.client.ticket().id()]);
        self.client.endpoint.pool().set_server_endpoints(endpoints.collect());
    }

    fn is_owner_full(&self) -> bool {
        let is_replica = self.assignment.owner != self.client.ticket().id();
        is_replica && self.client.endpoint.pool().timeouts(&self.owner_ticket()) > MAX_DIAL_TIMEOUTS
    }

    fn forget_timeouts(&self) {
        self.client.endpoint.pool().forget_timeouts(&self.owner_ticket());
    }

    fn use_servers_ticket(&mut self, assignment: Assignment, pause: Duration) {
        self.client.set_ping_rate(PingRate::High);
        self.client.set_target(self.client.ticket().clone());
        self.pause = pause;
        self.assignment = assignment;
        self.share_retry_budget();
    }

    fn accept(&mut self, assignment: Assignment, grace_period: Duration) {
        let observes_owner = assignment.replicas.contains(&assignment.owner);
        self.client.set_ping_rate(if observes_owner { PingRate::Low } else { PingRate::High });
        let pool = self.client.endpoint.pool();
        if let Some(former_target) = self.client.set_target(self.ticket_of(assignment.owner)) {
            pool.retire(&former_target, grace_period);
        }
        if assignment.owner != self.assignment.owner {
            pool.retire(&self.owner_ticket(), grace_period);
            // Some of the failures were those of the former owner.
            pool.refund_half_of_budget();
            self.suspicion.reset();
        }
        self.pause = if assignment.replicas.is_empty() { INTERVAL_WITHOUT_REPLICAS } else { MIN_INTERVAL };
        self.assignment = assignment;
        self.share_retry_budget();
    }

    /// Names no known owner, so that an owner that has recovered responds before the wait of another replica ends.
    async fn ask_owner(&self) -> Assignment {
        let mut backoff = Backoff::new(RETRY_BACKOFF);
        loop {
            sleep(backoff.next_delay()).await;
            if let Ok(assignment) = self.ask(self.assignment.owner, None).await {
                return assignment;
            }
        }
    }

    async fn ask_others(&self, delay: Duration, acks_at_timeout: Option<u64>) -> Assignment {
        sleep(delay).await;
        let others = other_endpoints(&self.assignment, self.client.ticket().id(), self.client.endpoint.id());
        let mut backoff = Backoff::new(RETRY_BACKOFF);
        for id in others.iter().cycle() {
            let owner_not_busy = async {
                while self.is_owner_busy(acks_at_timeout) {
                    sleep(BUSY_CHECK_INTERVAL).await;
                }
            };
            let _ = timeout(MAX_DELAY_WITH_BUSY_OWNER, owner_not_busy).await;
            if let Ok(assignment) = self.ask(*id, Some(self.assignment.owner)).await {
                return assignment;
            }
            sleep(backoff.next_delay()).await;
        }
        // The server has no other endpoint.
        std::future::pending().await
    }

    async fn ask(&self, id: EndpointId, known_owner: Option<EndpointId>) -> Result<Assignment, Error> {
        let result = self.request(id, known_owner).boxed().await;
        result.inspect_err(|error| tracing::debug!(peer = %id.fmt_short(), %error, "cannot ask for the owner"))
    }

    async fn request(&self, id: EndpointId, known_owner: Option<EndpointId>) -> Result<Assignment, Error> {
        let mut request = Request::get(PATH).header(KEY_HEADER, &self.key);
        if let Some(owner) = known_owner {
            request = request.header(KNOWN_OWNER_HEADER, owner.to_string());
        }
        if let Some(credential) = &self.credential {
            request = request.header(CREDENTIAL_HEADER, credential);
        }
        let ticket = self.ticket_of(id);
        let (connection, kind) = self.connect(&ticket).await?;
        let mut time_limit = RESPONSE_TIMEOUT;
        // In any other case, the client has something to do even if the owner stays the same, or a connection to give up.
        if known_owner == Some(id) && self.client.has_target(&ticket) && kind == Kind::Http {
            request = request.header(LONG_WAIT_HEADER, "true");
            time_limit += MAX_LONG_WAIT;
        }
        let request = request.body(Bytes::new()).map_err(|error| Error::Http(error.to_string()))?;
        let response = crate::http::send_within(time_limit, open_stream(connection, kind), request, MAX_RESPONSE_BYTES);
        let pool = self.client.endpoint.pool();
        let response = tokio::select! {
            response = response => response?,
            () = liveness::until_unanswered(|| pool.frame_counts(&ticket)) => return Err(Error::Timeout),
        };
        match response.status() {
            StatusCode::OK => String::from_utf8_lossy(response.body()).parse(),
            StatusCode::NOT_FOUND => Ok(Assignment::new(self.client.ticket().id(), Vec::new())),
            status => Err(Error::Http(format!("the server responded with {status}"))),
        }
    }

    /// Returns a connection for a request, and the kind of its stream.
    async fn connect(&self, peer: &Ticket) -> Result<(Arc<SharedConnection>, Kind), Error> {
        if let Some(connection) = self.client.endpoint.pool().shared_pipe(peer) {
            self.has_shared_pipe.store(true, Ordering::Relaxed);
            return Ok((connection, Kind::Http));
        }
        let client = self.client.endpoint.client(peer.clone());
        if self.assignment.replicas.contains(&peer.id()) {
            client.set_ping_rate(PingRate::Low);
            // If this replica is the owner, the client needs that connection anyway, which saves a handshake.
            if self.has_shared_pipe.load(Ordering::Relaxed) {
                let connection = dial(&client, crate::dumbpipe::ALPN).await?;
                if connection.is_shared_pipe() {
                    return Ok((connection, Kind::Http));
                }
            }
        }
        Ok((dial(&client, crate::http::ALPN).await?, Kind::Native))
    }

    fn owner_ticket(&self) -> Ticket {
        self.ticket_of(self.assignment.owner)
    }

    fn ticket_of(&self, id: EndpointId) -> Ticket {
        let server = self.client.ticket();
        if id == server.id() { server.clone() } else { Ticket::new(id, server.relays().cloned()) }
    }
}

async fn dial(client: &Client, alpn: &'static [u8]) -> Result<Arc<SharedConnection>, Error> {
    timeout(DIAL_TIMEOUT, client.connection(alpn)).await.map_err(|_| Error::Timeout)?
}

/// Returns the endpoints to ask while the owner fails. The first depends on the client, which spreads the requests. The
/// server's is last, because it fails together with the owner if that is the leader.
fn other_endpoints(assignment: &Assignment, server: EndpointId, client: EndpointId) -> Vec<EndpointId> {
    let mut others = assignment.replicas.clone();
    others.retain(|id| *id != assignment.owner);
    if !others.is_empty() {
        let first = usize::from(client.as_bytes()[0]) % others.len();
        others.rotate_left(first);
    }
    if server != assignment.owner {
        others.push(server);
    }
    others
}
