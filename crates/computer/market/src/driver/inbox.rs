//! Passes the peers' messages to the state machines.
//!
//! A message announces a record of a VM rental, which is identified by its request for proposals (RFP). It is
//! acknowledged only when a crash can no longer lose it. Usually the state machine handles it at once. Otherwise it is
//! stored as a StateSync object and retried in the background. Handling a message twice has no further effect.
//!
//! Accounts are identified by `Did`. The `repo` of a record's URI is the account that published it.

use super::{Driver, Inputs, Role, StateSync};
use crate::network::Reads;
use crate::{ErrorKind, Object, Result, lock, name_hash};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use market_protocol::{Facts, Message, MessageKind};
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const MAX_MESSAGES_PER_AUTHOR: usize = 64;
/// Above this number of messages, only the counterparties of existing rentals can add more.
const MAX_MESSAGES: usize = 256;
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
}

impl Delivery {
    pub(super) fn new(message: Message, recipient: Option<Did>) -> Self {
        Self { message, recipient, received_at: Timestamp::now() }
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
    author: Did,
    acknowledgement: watch::Receiver<Option<Acknowledgement>>,
}

impl<R: Role> Driver<R> {
    /// Starts handling a message, and returns a future for its acknowledgement. Fails if the inbox is full.
    pub(super) fn enqueue(&self, delivery: Delivery) -> Result<impl Future<Output = Acknowledgement> + use<R>> {
        let (name, author) = (delivery.name(), delivery.author().clone());
        let mut inbox = lock(&self.0.inbox);
        if !inbox.contains_key(&name) {
            if inbox.values().filter(|entry| entry.author == author).count() >= MAX_MESSAGES_PER_AUTHOR
                || (inbox.len() >= MAX_MESSAGES && !self.is_counterparty(&author))
            {
                return Err(ErrorKind::Unavailable.error("too many messages are pending; retry later"));
            }
            let (sender, acknowledgement) = watch::channel(None);
            inbox.insert(name.clone(), InboxEntry { author, acknowledgement });
            self.spawn(self.clone().process_new(delivery, sender));
        }
        let mut receiver = inbox[&name].acknowledgement.clone();
        Ok(async move {
            let acknowledgement = receiver.wait_for(Option::is_some).await.ok().and_then(|value| value.clone());
            acknowledgement.unwrap_or_else(|| Err(ErrorKind::Unavailable.error("the server is stopping")))
        })
    }

    /// Continues with a message that was stored before a restart.
    pub(super) fn resume_delivery(&self, delivery: Delivery) {
        let (sender, acknowledgement) = watch::channel(Some(Ok(None)));
        lock(&self.0.inbox).insert(delivery.name(), InboxEntry { author: delivery.author().clone(), acknowledgement });
        let driver = self.clone();
        self.spawn(async move {
            let result = driver.dispatch_with_retries(&delivery).await;
            driver.finish_stored(&delivery.name(), result, sender).await;
        });
    }

    async fn process_new(self, delivery: Delivery, sender: watch::Sender<Option<Acknowledgement>>) {
        let name = delivery.name();
        let mut dispatch = Box::pin(self.dispatch_with_retries(&delivery));
        if let Ok(result) = timeout(INLINE_TIMEOUT, &mut dispatch).await {
            lock(&self.0.inbox).remove(&name);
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
        let is_rejected = result.is_err();
        sender.send_replace(Some(result));
        if let Err(error) = self.state_syncs().delete(name).await {
            tracing::warn!(name, %error, "cannot delete a handled message; it is handled again after a restart");
        }
        if is_rejected {
            sleep(REJECTION_RETENTION).await;
        }
        lock(&self.0.inbox).remove(name);
    }

    async fn dispatch_with_retries(&self, delivery: &Delivery) -> Acknowledgement {
        let mut backoff =
            Backoff::new(BackoffOptions { initial: Duration::from_millis(250), ..BackoffOptions::default() });
        loop {
            let error = match Box::pin(self.dispatch(delivery)).await {
                Ok(name) => return Ok(name),
                Err(error) => error,
            };
            tracing::debug!(record = %delivery.message.reference.uri, %error, "a market message was not accepted");
            if !error.is_retryable() || Timestamp::now() > delivery.received_at + MAX_AGE {
                return Err(error);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn dispatch(&self, Delivery { message, recipient, .. }: &Delivery) -> Acknowledgement {
        let mut reads = Reads::new(self.network());
        let rfp = reads.evaluate(|facts| message.rfp(facts)).await?;
        let account = self.account_for(&rfp);
        // Without this check, an account that receives a peer's token could impersonate that peer to another account.
        if recipient.as_ref().is_some_and(|recipient| *recipient != account) {
            return Err(ErrorKind::Forbidden.error(format!("the token's aud must be {account}")));
        }
        let name = match R::state_name(self, &rfp) {
            Some(name) => name,
            None if message.kind == MessageKind::Bid => return Err(ErrorKind::RfpClosed.error("the RFP is not open")),
            // The last event of a rental usually arrives after its state was deleted.
            None => return Ok(None),
        };
        let signer = &self.role().signer(&account).await?;
        let receive =
            |facts: &dyn Facts, object: &mut _| R::receive(Inputs { driver: self, facts, signer }, object, message);
        self.transition(&name, reads, receive).await??;
        Ok(Some(name))
    }
}
