//! Answers the WebRTC offers that a bidder finds in its event streams.
//!
//! Anyone can publish an offer. It costs the bidder a socket and a write only if its author is a party to a bid or passes
//! the bidder's policy. The keys last as long as the process, so a stream's replay after a restart has no effect.

use super::cleanup::delete_signal;
use super::connection_error;
use crate::{Bids, ErrorKind, Repository, Result, scopes};
use atproto::Did;
use data_channels::{Certificate, Peer, Stream};
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use market_protocol::policy::{Perspective, Request};
use market_protocol::records::Endpoint;
use market_protocol::sealing::Identity;
use market_protocol::webrtc::{Address, Answer, Listen, Offer, Session};
use market_protocol::{Record, RecordUri, StrongRef, terminal};
use runtime::{KeyedRef, KeyedRefs, Rate, RateLimiter};
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

const MAX_QUEUED_OFFERS: usize = 256;
/// Beyond this number, a new check cancels the oldest, so that accounts with a slow PDS cannot block the others.
const MAX_CHECKS: usize = 32;
const MAX_CONNECTIONS: usize = 64;
/// The remaining connections are reserved for the parties to bids and contracts.
const MAX_CONNECTIONS_OF_STRANGERS: usize = 32;
/// Counts an account's checks and its connections.
const MAX_SESSIONS_PER_ACCOUNT: usize = 8;
const ANSWER_BURST: u32 = 16;
const ANSWER_INTERVAL: Duration = Duration::from_secs(30);
const MAX_ANSWERED_ACCOUNTS: usize = 4096;
/// A connection ends after this time without a new data channel.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// The time for an event stream to connect, or to reconnect.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Passes offers from the event streams to the listener.
pub(crate) struct OfferQueue {
    bidder: Did,
    sender: mpsc::Sender<Session>,
    open_streams: watch::Sender<usize>,
}

/// Counts an event stream as open until it is dropped.
pub(crate) struct OfferStream<'a>(&'a OfferQueue);

impl OfferQueue {
    pub(crate) fn register_stream(&self) -> OfferStream<'_> {
        self.open_streams.send_modify(|count| *count += 1);
        OfferStream(self)
    }
}

impl OfferStream<'_> {
    /// Queues the offers to this bidder among an event's new records. A full queue drops them.
    pub(crate) fn announce(&self, created: &[StrongRef]) {
        for session in created.iter().filter_map(|record| Session::of_offer(&record.uri, &self.0.bidder)) {
            let _ = self.0.sender.try_send(session);
        }
    }
}

impl Drop for OfferStream<'_> {
    fn drop(&mut self) {
        self.0.open_streams.send_modify(|count| *count -= 1);
    }
}

/// A bidder's WebRTC endpoint.
pub struct WebRtcListener {
    bids: Bids,
    address: Option<Ipv4Addr>,
    identity: Identity,
    certificate: Certificate,
    serve: Box<dyn Fn(Stream) -> BoxFuture<'static, ()> + Send + Sync>,
    open_streams: watch::Receiver<usize>,
    /// Set once the listen record has this process's keys.
    published: OnceCell<()>,
    answers: RateLimiter<Did>,
}

/// A session that counts toward its account's limit, and whose duplicates from other streams are ignored.
struct ActiveSession {
    session: Session,
    _offer: KeyedRef<RecordUri>,
    _account: KeyedRef<Did>,
}

impl WebRtcListener {
    /// Runs `serve` for each data channel while `bids` runs. Call it once, before [`Bids::start`].
    ///
    /// Each connection has a UDP port on `address`. Without one, requesters learn only the address that the
    /// [STUN server](crate::Network::set_stun_server) reports.
    pub fn start(
        bids: &Bids,
        address: Option<Ipv4Addr>,
        serve: impl Fn(Stream) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Result<Arc<Self>> {
        let (sender, offers) = mpsc::channel(MAX_QUEUED_OFFERS);
        let bidder = bids.role().repository.did().clone();
        let queue = OfferQueue { bidder, sender, open_streams: watch::Sender::default() };
        let listener = Arc::new(Self {
            bids: bids.clone(),
            address,
            identity: Identity::generate(),
            certificate: data_channels::generate_certificate().map_err(connection_error)?,
            serve: Box::new(serve),
            open_streams: queue.open_streams.subscribe(),
            published: OnceCell::new(),
            answers: RateLimiter::new(Rate::new(ANSWER_INTERVAL, ANSWER_BURST), MAX_ANSWERED_ACCOUNTS),
        });
        let registered = bids.network().webrtc.offers.set(queue);
        registered.map_err(|_| ErrorKind::InvalidRequest.error("the network already has a WebRTC listener"))?;
        bids.spawn(listener.clone().dispatch(offers));
        Ok(listener)
    }

    /// Publishes the listen record if necessary, and returns the entry for the offering. Fails if the bidder cannot
    /// receive or answer offers now.
    pub async fn endpoint(&self) -> Result<Endpoint> {
        let repository = self.repository();
        repository.check_access(&scopes::webrtc_answers()).await?;
        let mut open_streams = self.open_streams.clone();
        let has_stream = timeout(STREAM_TIMEOUT, open_streams.wait_for(|count| *count > 0)).await.is_ok();
        if !has_stream {
            let message = "no event stream is connected; check --market-jetstream or --market-relay";
            return Err(ErrorKind::Unavailable.error(message));
        }
        let address = Address::of(repository.did());
        let keys = Listen::new(&self.identity, data_channels::fingerprint(&self.certificate));
        let record = Record::new(&address.did, address.listen.clone(), &keys, Timestamp::now())?;
        self.published.get_or_try_init(|| repository.put(&record)).await?;
        Ok(address.endpoint())
    }

    fn repository(&self) -> &Repository {
        &self.bids.role().repository
    }

    /// Gives each offer a task for its check, and then one for its connection.
    async fn dispatch(self: Arc<Self>, mut offers: mpsc::Receiver<Session>) {
        let by_offer = KeyedRefs::default();
        let by_account = KeyedRefs::default();
        let activate = |session: Session| {
            let account = session.offer.repo.clone();
            Some(ActiveSession {
                _offer: by_offer.try_acquire(session.offer.clone(), |counts| counts.of_key == 0)?,
                _account: by_account.try_acquire(account, |counts| counts.of_key < MAX_SESSIONS_PER_ACCOUNT)?,
                session,
            })
        };
        let mut checks = JoinSet::new();
        let mut running_checks = VecDeque::<AbortHandle>::new();
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(session) = offers.recv() => {
                    let Some(active) = activate(session) else { continue };
                    let listener = self.clone();
                    running_checks.retain(|check| !check.is_finished());
                    running_checks.push_back(checks.spawn(async move { (listener.check(&active.session).await, active) }));
                    let excess = running_checks.len().saturating_sub(MAX_CHECKS);
                    running_checks.drain(..excess).for_each(|oldest| oldest.abort());
                }
                Some(joined) = checks.join_next() => {
                    let Ok((checked, active)) = joined else { continue };
                    let requester = &active.session.offer.repo;
                    match checked.and_then(|offer| self.admit(requester, connections.len()).map(|()| offer)) {
                        Ok(offer) => drop(connections.spawn(self.clone().answer(active, offer))),
                        Err(error) => tracing::debug!(%requester, %error, "ignoring a WebRTC offer"),
                    }
                }
                Some(joined) = connections.join_next() => {
                    if let Ok(Err(error)) = joined {
                        tracing::info!(%error, "a requester could not connect over WebRTC");
                    }
                }
                else => return,
            }
        }
    }

    /// Reads an offer, and checks that its author may call the bidder.
    async fn check(&self, session: &Session) -> Result<terminal::Offer> {
        let network = self.bids.network();
        let record = network.record(&session.offer).await?;
        let record = record.ok_or_else(|| ErrorKind::InvalidRequest.error("the offer has been deleted"))?;
        let now = Timestamp::now();
        let offer = Offer::open(&record, &self.identity, now)?;
        let requester = &session.offer.repo;
        // A tenant that the policy no longer allows must still be able to release its VM.
        if !self.bids.is_known_peer(requester) {
            let bidder = &session.answer.repo;
            let request = Request { perspective: Perspective::Bidder, requester, bidder, terms: None, now };
            let options = self.bids.role().options();
            network.evaluate(|facts| options.policy.evaluate(facts, &request)).await?;
        }
        Ok(offer)
    }

    /// Charges an answer to the requester's rate and to the write budget.
    fn admit(&self, requester: &Did, connections: usize) -> Result<()> {
        let limit = if self.bids.is_known_peer(requester) { MAX_CONNECTIONS } else { MAX_CONNECTIONS_OF_STRANGERS };
        if connections >= limit {
            return Err(ErrorKind::CapacityExceeded.error("too many connections are open"));
        }
        self.answers.expire(Instant::now());
        let is_within_rate = self.answers.try_take(requester.clone(), 1, Instant::now());
        if !is_within_rate {
            return Err(ErrorKind::CapacityExceeded.error("the account has made too many offers"));
        }
        let commitments = self.bids.commitments();
        let is_within_budget = self.repository().budget().admit_webrtc_answer(commitments, Timestamp::now());
        if !is_within_budget {
            return Err(ErrorKind::CapacityExceeded.error("the bidder is close to the write limit of its PDS"));
        }
        Ok(())
    }

    /// Publishes the answer until the requester has connected, and serves the connection.
    async fn answer(self: Arc<Self>, active: ActiveSession, offer: terminal::Offer) -> Result<()> {
        let network = self.bids.network();
        let uri = &active.session.answer;
        let socket = network.bind_webrtc_socket(self.address).await?;
        let (peer, sdp) = Peer::answer(&offer.sdp, self.certificate.clone(), socket, None).map_err(connection_error)?;
        let record = Record::new(&uri.repo, uri.rkey.clone(), &Answer::seal(&offer.reply_to, &sdp)?, Timestamp::now())?;
        self.repository().create(&record).await?;

        let connection = network.start_webrtc_connection(peer);
        let connect = async {
            let result = connection.connected().await;
            delete_signal(self.repository(), uri).await;
            result.map_err(connection_error)
        };
        let serve_channels = async {
            while let Ok(Some(stream)) = timeout(IDLE_TIMEOUT, connection.accept()).await {
                runtime::spawn((self.serve)(stream));
            }
        };
        let (result, ()) = tokio::join!(connect, serve_channels);
        result
    }
}
