//! Passes the peers' messages to the state machines.
//!
//! A message is acknowledged only when a crash can no longer lose it. Usually the state machine handles it at once.
//! Otherwise it is stored as a StateSync object and retried in the background. Handling a message twice has no further
//! effect.

use super::admission::{self, Admission, MAX_STRANGER_MESSAGES, Pending, Standing};
use super::{Driver, Inputs, Role, StateSync};
use crate::network::Reads;
use crate::{Error, ErrorKind, Object, Result, catch_panic, name_hash, trust};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use market_protocol::{Facts, Message, MessageKind};
use parking_lot::Mutex;
use runtime::BackoffOptions;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// A message that is not handled within this time is stored.
const INLINE_TIMEOUT: Duration = Duration::from_secs(1);
/// The age at which a stored message is dropped. RFPs and bids are not valid for longer.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(10);
/// The time for which a repeated call learns that its stored message was rejected.
const REJECTION_RETENTION: Duration = Duration::from_secs(5);

/// A received message.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Delivery {
    message: Message,
    /// The account that the caller's token was addressed to, if any.
    recipient: Option<Did>,
    received_at: Timestamp,
    /// Such a message is not forwarded, because the process of its state reads the stream too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_from_stream: bool,
}

impl Delivery {
    pub(super) fn new(message: Message, recipient: Option<Did>) -> Self {
        Self { message, recipient, received_at: Timestamp::now(), is_from_stream: false }
    }

    pub(super) fn from_stream(message: Message) -> Self {
        Self { is_from_stream: true, ..Self::new(message, None) }
    }

    fn name(&self) -> String {
        let recipient = self.recipient.as_ref().map_or("", Did::as_str);
        format!("message-{}", name_hash(&format!("{} {recipient}", self.message.id())))
    }

    fn author(&self) -> &Did {
        &self.message.reference.uri.repo
    }
}

/// The name of the state that handled a message. `None` if the message was stored or concerns no state.
pub(super) type Acknowledgement = Result<Option<String>>;

/// The messages in progress, by name.
pub(super) type Inbox = Mutex<BTreeMap<String, InboxEntry>>;

pub(super) struct InboxEntry {
    message: Pending,
    acknowledgement: watch::Receiver<Option<Acknowledgement>>,
    evicted: Arc<Notify>,
}

/// The error for a message that is refused or evicted.
pub(super) fn inbox_full() -> Error {
    ErrorKind::Unavailable.error("too many messages are pending; retry later")
}

impl<R: Role> Driver<R> {
    /// Starts handling a message, and returns a future for its acknowledgement. Fails if the inbox is full.
    pub(super) fn enqueue(&self, delivery: Delivery) -> Result<impl Future<Output = Acknowledgement> + use<R>> {
        let name = delivery.name();
        let message = self.pending(&delivery);
        let mut inbox = self.0.inbox.lock();
        if !inbox.contains_key(&name) {
            let entries = inbox.iter().map(|(name, entry)| (name, &entry.message));
            let victim = match admission::decide(entries, &message.author, message.standing) {
                Admission::Accept => None,
                Admission::Evict(victim) => Some(victim.clone()),
                Admission::Refuse => return Err(inbox_full()),
            };
            if let Some(victim) = victim.and_then(|victim| inbox.get_mut(&victim)) {
                victim.message.standing = Standing::Evicted;
                victim.evicted.notify_one();
            }
            let (sender, acknowledgement) = watch::channel(None);
            let evicted = Arc::<Notify>::default();
            inbox.insert(name.clone(), InboxEntry { message, acknowledgement, evicted: evicted.clone() });
            self.spawn(self.clone().process_new(delivery, sender, evicted));
        }
        let mut receiver = inbox[&name].acknowledgement.clone();
        Ok(async move {
            let acknowledgement = receiver.wait_for(Option::is_some).await.ok().and_then(|value| value.clone());
            acknowledgement.unwrap_or_else(|| Err(ErrorKind::Unavailable.error("the server is stopping")))
        })
    }

    /// Continues with a message that was stored before a restart or by another process, unless it is in progress.
    pub(super) fn resume_delivery(&self, delivery: Delivery) {
        let (sender, acknowledgement) = watch::channel(Some(Ok(None)));
        let evicted = Arc::<Notify>::default();
        let entry = InboxEntry { message: self.pending(&delivery), acknowledgement, evicted: evicted.clone() };
        match self.0.inbox.lock().entry(delivery.name()) {
            Entry::Vacant(vacant) => _ = vacant.insert(entry),
            Entry::Occupied(_) => return,
        }
        let driver = self.clone();
        self.spawn(async move {
            let result = driver.handle(&delivery, &evicted).await;
            driver.finish_stored(&delivery.name(), result, sender).await;
        });
    }

    fn pending(&self, delivery: &Delivery) -> Pending {
        let author = delivery.author().clone();
        let standing = if self.is_known_peer(&author) { Standing::Trusted } else { Standing::Stranger };
        Pending { author, received_at: delivery.received_at, standing }
    }

    async fn process_new(
        self,
        delivery: Delivery,
        sender: watch::Sender<Option<Acknowledgement>>,
        evicted: Arc<Notify>,
    ) {
        let name = delivery.name();
        let mut dispatch = Box::pin(self.handle(&delivery, &evicted));
        if let Ok(result) = timeout(INLINE_TIMEOUT, &mut dispatch).await {
            self.0.inbox.lock().remove(&name);
            sender.send_replace(Some(result));
            return;
        }
        let store = async {
            let stored = self.state_syncs().put(&Object::new(&name, StateSync::Message(delivery.clone()))).await;
            sender.send_replace(Some(stored.map(|()| None)));
        };
        let (result, ()) = tokio::join!(dispatch, store);
        self.finish_stored(&name, result, sender).await;
    }

    async fn finish_stored(&self, name: &str, result: Acknowledgement, sender: watch::Sender<Option<Acknowledgement>>) {
        let is_rejected = result.as_ref().is_err_and(|error| *error != inbox_full());
        sender.send_replace(Some(result));
        if let Err(error) = self.state_syncs().delete(name).await {
            tracing::warn!(name, %error, "cannot delete a handled message; it is handled again after a restart");
        }
        if is_rejected {
            sleep(REJECTION_RETENTION).await;
        }
        self.0.inbox.lock().remove(name);
    }

    /// Dispatches a message until it is decided, has expired or is evicted.
    async fn handle(&self, delivery: &Delivery, evicted: &Notify) -> Acknowledgement {
        let name = delivery.name();
        let work = async {
            let protect = async {
                self.trust_if_vouched(&name, delivery.author()).await;
                std::future::pending().await
            };
            tokio::select! {
                result = self.dispatch_with_retries(delivery) => result,
                () = evicted.notified() => Err(inbox_full()),
                never = protect => never,
            }
        };
        // After a retryable error, an event stream would deliver the same message again and make no progress.
        let panicked = || Err(ErrorKind::InvalidRequest.error("the message caused an internal error"));
        catch_panic(&name, Box::pin(work)).await.unwrap_or_else(panicked)
    }

    /// Protects a message from eviction if a bidder has vouched for its author. This reads only the bidder's own
    /// records, so strangers cannot delay it.
    async fn trust_if_vouched(&self, name: &str, author: &Did) {
        let Some(account) = self.role().single_account() else { return };
        // Most messages are decided before there is a reason to read the vouch.
        let is_crowded = self.0.inbox.lock().len() >= MAX_STRANGER_MESSAGES / 2;
        if !is_crowded {
            sleep(INLINE_TIMEOUT).await;
        }
        if trust::has_vouched(self.network(), account, author).await == Ok(true)
            && let Some(entry) = self.0.inbox.lock().get_mut(name)
            && entry.message.standing == Standing::Stranger
        {
            entry.message.standing = Standing::Trusted;
        }
    }

    async fn dispatch_with_retries(&self, delivery: &Delivery) -> Acknowledgement {
        let options = BackoffOptions { initial: Duration::from_millis(250), ..BackoffOptions::default() };
        let dispatch = || Box::pin(self.dispatch(delivery));
        runtime::retry(options, dispatch, |error, _| {
            tracing::debug!(record = %delivery.message.reference.uri, %error, "a market message was not accepted");
            error.is_retryable() && Timestamp::now() <= delivery.received_at + MAX_AGE
        })
        .await
    }

    async fn dispatch(&self, delivery: &Delivery) -> Acknowledgement {
        let Delivery { message, recipient, is_from_stream, .. } = delivery;
        let mut reads = Reads::new(self.network());
        let rfp = reads.evaluate(|facts| message.rfp(facts)).await?;
        let account = self.account_for(&rfp);
        // Without this check, an account that receives a peer's token could impersonate that peer to another account.
        if recipient.as_ref().is_some_and(|recipient| *recipient != account) {
            return Err(ErrorKind::Forbidden.error(format!("the token's aud must be {account}")));
        }
        let name = R::state_name(self, &rfp);
        if name.is_none()
            && let Some(shard) = self.foreign_shard_of(&account).await?
        {
            return if *is_from_stream { Ok(None) } else { self.forward(shard, delivery).await };
        }
        // The shard may have been loaded meanwhile.
        let name = match name.or_else(|| R::state_name(self, &rfp)) {
            Some(name) => name,
            None if message.kind == MessageKind::Bid => return Err(ErrorKind::RfpClosed.error("the RFP is not open")),
            // The last event of a contract usually arrives after its state was deleted.
            None => return Ok(None),
        };
        let signer = &self.role().signer(&account).await?;
        let receive =
            |facts: &dyn Facts, object: &mut _| R::receive(Inputs { driver: self, facts, signer }, object, message);
        self.transition(&name, reads, receive).await??;
        Ok(Some(name))
    }
}
