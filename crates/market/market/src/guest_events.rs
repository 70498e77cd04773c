//! Sends guest events for the requester, and publishes them for the bidder.
//!
//! An account's session needs the scope for the payload's collection, which a session from an older version lacks.

use crate::contracts::{account_of, context};
use crate::network::Reads;
use crate::{Bids, Contracts, Error, ErrorKind, Inputs, Object, Result, Role};
use jiff::Timestamp;
use market_protocol::guest_events::{Sender, Topic};
use market_protocol::requester::{Contract, Delivery, Step};
use market_protocol::{Facts, RecordType};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const SEND_TIMEOUT: Duration = Duration::from_secs(30);

impl Contracts {
    /// Publishes an event for the guest of the contract `name`, and waits until the bidder has been called.
    ///
    /// The guest's events appear in [`Contract::guest_events`], and [`Self::changes`] reports them.
    ///
    /// # Errors
    ///
    /// - `Forbidden` if the account must sign in again.
    /// - `InvalidRequest` if the payload is invalid or refused, or the VM is not running.
    /// - `Unavailable` if the event was not published within 30 seconds. It can still be published later.
    pub async fn send_guest_event<T: RecordType + Sync>(&self, name: &str, payload: &T) -> Result<()> {
        let mut watcher = self.watch(name).ok_or_else(not_running)?;
        let account = account_of(&watcher.borrow().state).cloned().ok_or_else(not_running)?;
        self.repository(&account).await?.check_access(&format!("repo:{}", T::NSID)).await?;
        let signer = &self.role().signer(&account).await?;
        let send = |facts: &dyn Facts, stored: &mut Option<Object<Contract>>| {
            let mut object = stored.clone().ok_or_else(not_running)?;
            let context = context(Inputs { driver: self, facts, signer }, &[]);
            let id = object.state.send_guest_event(&context, payload)?;
            *stored = Some(object);
            Ok::<_, Error>(id)
        };
        let id = self.transition(name, Reads::new(self.network()), send).await??;

        let is_settled = |contract: &Contract| {
            contract.step() == Step::Released || !matches!(contract.delivery(id), Some(Delivery::Pending { .. }))
        };
        // After a timeout or the deletion of the contract, its last state decides.
        let _ = timeout(SEND_TIMEOUT, watcher.wait_for(|object| is_settled(&object.state))).await;
        let object = watcher.borrow().clone();
        delivery_result(&object.state, id)
    }

    /// Makes a contract poll frequently for the guest's next event of `topic`. Ignores an unknown name.
    ///
    /// This matters only to a requester that has neither a callback nor an event stream. Replies to
    /// [`Self::send_guest_event`] are polled without this call.
    pub async fn expect_guest_event(&self, name: &str, topic: &Topic) -> Result<()> {
        let expect = |_: &dyn Facts, object: &mut Option<Object<Contract>>| {
            object.as_mut().map_or(Ok(()), |object| object.state.expect_guest_event(topic, Timestamp::now()))
        };
        self.transition(name, Reads::new(self.network()), expect).await?
    }
}

impl Bids {
    /// Queues an event from the guest of the bid `name` for publication. `record` is the payload with its `$type`.
    ///
    /// Fails with `CapacityExceeded` if the guest exceeds its rate or its share of the write budget, and with
    /// `Unavailable` while the bidder's account cannot write the record.
    pub async fn publish_guest_event(&self, name: &str, record: &Value) -> Result<()> {
        if let Some(nsid) = Sender::Guest.collections().find(|nsid| record["$type"] == *nsid)
            && let Some(account) = self.role().single_account()
        {
            let access = self.role().repository(account).await?.check_access(&format!("repo:{nsid}")).await;
            if let Err(error) = access
                && !error.is_retryable()
            {
                tracing::warn!(%error, "cannot publish a guest's event");
                return Err(ErrorKind::Unavailable.error("the bidder's operator must sign in again to publish events"));
            }
        }
        self.update_for_guest(name, |bid, context| bid.publish_guest_event(context, record)).await
    }
}

/// Converts the progress of the sent event `id` to the result of [`Contracts::send_guest_event`].
fn delivery_result(contract: &Contract, id: u64) -> Result<()> {
    match contract.delivery(id) {
        Some(Delivery::Failed(error)) => Err(error.clone()),
        Some(Delivery::Pending { .. }) if contract.step() == Step::Released => Err(not_running()),
        Some(Delivery::Pending { error }) => {
            let cause = error.as_ref().map_or("a server is slow", |error| &error.message);
            Err(ErrorKind::Unavailable.error(format!("the event for the guest is not delivered yet: {cause}")))
        }
        _ => Ok(()),
    }
}

fn not_running() -> Error {
    ErrorKind::InvalidRequest.error("the VM is not running")
}
