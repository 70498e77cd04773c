//! Opens a requester's WebRTC connections, and sends HTTP requests over them.
//!
//! A connection costs both parties two writes, so the calls of one account to one bidder share it. It has its own task,
//! which deletes the offer even if the call is cancelled.

use super::cleanup::delete_signal;
use super::connection_error;
use crate::{Error, ErrorKind, Network, Repository, Result, catch_panic, scopes};
use atproto::{Did, Tid};
use axum::body::Bytes;
use axum::http::{HeaderValue, Request, Response, header};
use data_channels::{Connection, Peer};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use market_protocol::sealing::Identity;
use market_protocol::webrtc::{Address, Answer, CHANNEL_LABEL, Listen, Offer, Session};
use market_protocol::{MessageKind, Record, RecordUri};
use parking_lot::Mutex;
use runtime::{KeyedRefs, Rate, RateLimiter, Shutdown};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// A call then tries its next address, and the connection continues to open for the retry.
const CONNECTION_WAIT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const INITIAL_POLL_DELAY: Duration = Duration::from_millis(250);
const MAX_POLL_DELAY: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// After a failure to connect, calls get the same error for this long.
const REDIAL_DELAY: Duration = Duration::from_secs(15);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

const MAX_CONNECTIONS: usize = 256;
const MAX_CONNECTIONS_PER_ACCOUNT: usize = 32;
/// Anyone can publish an offering, so the offers for an account's invitations are limited.
const INVITATION_BURST: u32 = 16;
const INVITATION_INTERVAL: Duration = Duration::from_secs(60);
const MAX_INVITING_ACCOUNTS: usize = 4096;

/// A requester's connections.
pub(crate) struct Dialer {
    /// By requester and bidder.
    entries: Mutex<BTreeMap<(Did, Did), Entry>>,
    invitations: RateLimiter<Did>,
    /// The accounts whose expired offers are being deleted.
    pub(super) sweeps: KeyedRefs<Did>,
}

/// `None` while the connection opens.
type State = Option<Result<Arc<Connection>>>;

/// A handle to the task of one connection.
#[derive(Clone)]
struct Entry {
    /// The channel closes when the task ends.
    state: watch::Receiver<State>,
    used: Arc<Notify>,
    stop: Shutdown,
}

impl Default for Dialer {
    fn default() -> Self {
        let invitations = RateLimiter::new(Rate::new(INVITATION_INTERVAL, INVITATION_BURST), MAX_INVITING_ACCOUNTS);
        Self { entries: Mutex::default(), invitations, sweeps: KeyedRefs::default() }
    }
}

impl Dialer {
    pub(crate) fn is_connected(&self, requester: &Did, bidder: &Did) -> bool {
        let entries = self.entries.lock();
        let entry = entries.get(&(requester.clone(), bidder.clone()));
        entry.is_some_and(|entry| matches!(*entry.state.borrow(), Some(Ok(_))))
    }

    /// Closes all connections, and waits for the deletion of the unanswered offers.
    pub(crate) async fn close(&self) {
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let closing = entries.into_iter().map(|mut entry| async move {
            entry.stop.trigger();
            while entry.state.changed().await.is_ok() {}
        });
        let _ = timeout(CLOSE_TIMEOUT, futures_util::future::join_all(closing)).await;
    }

    /// Checks the limits for a new connection. Invitations may use half of the connections, so that they cannot block
    /// the calls of contracts.
    fn admit(&self, account: &Did, kind: MessageKind, of_account: usize, total: usize) -> Result<()> {
        let is_invitation = kind == MessageKind::Rfp;
        let divisor = if is_invitation { 2 } else { 1 };
        if of_account >= MAX_CONNECTIONS_PER_ACCOUNT / divisor || total >= MAX_CONNECTIONS / divisor {
            return Err(Error::unsent("too many WebRTC connections are open; retry in a minute"));
        }
        if !is_invitation {
            return Ok(());
        }
        let now = Instant::now();
        self.invitations.expire(now);
        let is_within_rate = self.invitations.try_take(account.clone(), 1, now);
        if !is_within_rate {
            return Err(Error::unsent("the account has invited too many bidders over WebRTC; retry in a minute"));
        }
        Ok(())
    }
}

impl Network {
    /// Sends the request of a `kind` message on a new data channel. Every error is retryable.
    pub(crate) async fn send_over_webrtc(
        &self,
        sender: &Repository,
        address: &Address,
        kind: MessageKind,
        mut request: Request<Bytes>,
        max_response_bytes: usize,
    ) -> Result<Response<Bytes>> {
        let mut entry = self.find_or_dial(sender, address, kind)?;
        entry.used.notify_one();
        let _ = timeout(CONNECTION_WAIT, entry.state.wait_for(Option::is_some)).await;
        let state = entry.state.borrow().clone();
        let connection =
            state.ok_or_else(|| ErrorKind::Unavailable.error("the WebRTC connection is not open yet"))??;
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("localhost"));
        let exchange = async {
            transport::http1::fetch(connection.open().await?, request.map(Into::into), max_response_bytes).await
        };
        match timeout(REQUEST_TIMEOUT, exchange).await {
            Ok(result) => result.map_err(connection_error),
            Err(_) => {
                // ICE would take a minute to detect that the bidder has crashed.
                entry.stop.trigger();
                Err(ErrorKind::Unavailable.error("the bidder does not respond on its WebRTC connection"))
            }
        }
    }

    fn find_or_dial(&self, sender: &Repository, address: &Address, kind: MessageKind) -> Result<Entry> {
        let dialer = &self.webrtc.dialer;
        let key = (sender.did().clone(), address.did.clone());
        let mut entries = dialer.entries.lock();
        if let Some(entry) = entries.get(&key) {
            return Ok(entry.clone());
        }
        let of_account = entries.keys().filter(|(account, _)| account == sender.did()).count();
        dialer.admit(sender.did(), kind, of_account, entries.len())?;
        let state = watch::Sender::new(None);
        let entry = Entry { state: state.subscribe(), used: Arc::default(), stop: Shutdown::new() };
        entries.insert(key.clone(), entry.clone());
        let task = Task {
            network: self.clone(),
            sender: sender.clone(),
            address: address.clone(),
            entry: entry.clone(),
            state,
        };
        runtime::spawn(async move {
            catch_panic("WebRTC connection", task.run()).await;
            task.network.webrtc.dialer.entries.lock().remove(&key);
        });
        Ok(entry)
    }
}

/// Opens one connection, and keeps it while it is in use.
struct Task {
    network: Network,
    sender: Repository,
    address: Address,
    entry: Entry,
    state: watch::Sender<State>,
}

impl Task {
    fn run(&self) -> BoxFuture<'_, ()> {
        let stop = &self.entry.stop;
        async move {
            let sweep = stop.unless_triggered(self.network.sweep_offers(&self.sender));
            let (peer, _) = tokio::join!(self.negotiate(), sweep);
            let result = stop.unless_triggered(async { self.keep_open(peer?).await }).await;
            if let Some(Err(mut error)) = result {
                if !error.is_unsent() {
                    error = ErrorKind::Unavailable.error(format!("cannot connect over WebRTC: {error}"));
                }
                self.state.send_replace(Some(Err(error)));
                stop.unless_triggered(sleep(REDIAL_DELAY)).await;
            }
        }
        .boxed()
    }

    /// Publishes an offer, reads its answer, and deletes the offer.
    async fn negotiate(&self) -> Result<Peer> {
        let Self { network, sender, address, .. } = self;
        sender.check_access(&scopes::webrtc_offers()).await.map_err(Error::unsent)?;
        let session = Session::new(sender.did(), &address.did, &Tid::now())?;
        let listen = network.record(&RecordUri::new::<Listen>(&address.did, address.listen.clone())).await?;
        let listen = listen.ok_or_else(|| ErrorKind::Unavailable.error("the bidder has no listen record"))?.parse()?;
        let socket = network.bind_webrtc_socket(None).await?;
        let (offer, sdp) = data_channels::Offer::new(socket, CHANNEL_LABEL).map_err(connection_error)?;
        let identity = Identity::generate();
        let sealed = Offer::seal(address, &listen, &sdp, &identity)?;
        let record = Record::new(sender.did(), session.offer.rkey.clone(), &sealed, Timestamp::now())?;

        sender.create(&record).await.map_err(Error::unsent)?;
        let answer = self.entry.stop.unless_triggered(timeout(ANSWER_TIMEOUT, self.poll_answer(&session))).await;
        delete_signal(sender, &session.offer).await;
        let Some(Ok(answer)) = answer else {
            let message = "the bidder has not answered; its policy must allow this account, and its event stream must \
                           include this account's PDS";
            return Err(ErrorKind::Unavailable.error(message));
        };
        offer.accept(&answer?.open(&identity, &listen)?).map_err(connection_error)
    }

    async fn poll_answer(&self, session: &Session) -> Result<Answer> {
        let mut delay = INITIAL_POLL_DELAY;
        loop {
            sleep(delay).await;
            if let Some(record) = self.network.record(&session.answer).await? {
                return record.parse();
            }
            delay = MAX_POLL_DELAY.min(delay * 2);
        }
    }

    /// Makes the connection available to calls until it ends or is idle. Fails if it does not open.
    async fn keep_open(&self, peer: Peer) -> Result<()> {
        let connection = Arc::new(self.network.start_webrtc_connection(peer));
        connection.connected().await.map_err(|error| {
            let advice = "pass --stun-server behind NAT, or --atproto-allow-network for a private network";
            ErrorKind::Unavailable.error(format!("{error}; {advice}"))
        })?;
        self.state.send_replace(Some(Ok(connection.clone())));
        let idle = async { while timeout(IDLE_TIMEOUT, self.entry.used.notified()).await.is_ok() {} };
        // Each call opens its own channel, so the offer's channel and any of the bidder's are closed.
        let discard_channels = async { while connection.accept().await.is_some() {} };
        tokio::select! {
            () = idle => Ok(()),
            () = discard_channels => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invitations_cannot_block_the_calls_of_contracts_or_other_accounts() {
        let dialer = Dialer::default();
        let admits = |account: &str, kind, of_account, total| {
            dialer.admit(&format!("did:web:{account}.test").parse().unwrap(), kind, of_account, total).is_ok()
        };
        assert!((0..INVITATION_BURST).all(|_| admits("a", MessageKind::Rfp, 0, 0)));
        assert!(!admits("a", MessageKind::Rfp, 0, 0));
        assert!(admits("b", MessageKind::Rfp, 0, 0));
        for (of_account, total) in [(MAX_CONNECTIONS_PER_ACCOUNT, 0), (0, MAX_CONNECTIONS)] {
            assert!(!admits("b", MessageKind::Rfp, of_account / 2, total / 2));
            assert!(admits("a", MessageKind::Event, of_account / 2, total / 2));
            assert!(!admits("a", MessageKind::Event, of_account, total));
        }
    }
}
