//! The interface between the generic driver and the two parties.

use crate::network::Reads;
use crate::{Driver, Kind, Object, Repository, Result};
use async_trait::async_trait;
use atproto::Did;
use jiff::Timestamp;
use market_protocol::outbox::{Action, Outbox};
use market_protocol::{Facts, Message, MessageKind, Signer, StrongRef};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The inputs of a state transition.
pub struct Inputs<'a, R: Role> {
    pub(crate) driver: &'a Driver<R>,
    /// The public records and DID documents that have been fetched for this transition.
    pub(crate) facts: &'a dyn Facts,
    pub(crate) signer: &'a Signer,
}

/// A party: [`Bidder`](crate::Bidder) or [`Requester`](crate::Requester).
#[async_trait]
pub trait Role: Sized + Send + Sync + 'static {
    /// The state machine for one RFP.
    type State: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// The kind of object that stores a state.
    const KIND: Kind;
    /// The messages that the role receives.
    const MESSAGES: [MessageKind; 3];
    /// The purpose that the role publishes with its signing key.
    const KEY_PURPOSE: &'static str;
    /// The number of states that may change at the same time.
    const CONCURRENT_TRANSITIONS: usize;

    /// Returns the role's account, or `None` if it acts for the author of each RFP.
    fn single_account(&self) -> Option<&Did>;

    /// Returns an account's signing key.
    async fn signer(&self, account: &Did) -> Result<Signer>;

    /// Returns write access to an account's records.
    async fn repository(&self, account: &Did) -> Result<Repository>;

    /// Performs [`Action::StartVm`] or [`Action::DestroyVm`].
    async fn control_vm(&self, state: &Self::State, action: &Action) -> Result<()>;

    /// Returns the RFP of a state.
    fn rfp(state: &Self::State) -> Option<&StrongRef>;

    /// Returns the pending side effects of a state.
    fn outbox(state: &Self::State) -> &Outbox;

    /// Returns the name of the state that handles the messages about `rfp`, if there can be one.
    fn state_name(driver: &Driver<Self>, rfp: &StrongRef) -> Option<String>;

    /// Returns whether `peer` is a party to the state's bid or contract.
    fn involves(state: &Self::State, peer: &Did) -> bool;

    /// Returns whether a message from an unknown account can affect a state, judging only by its address.
    fn accepts_from_stranger(driver: &Driver<Self>, message: &Message) -> bool;

    /// Handles a message, which may create the state. The state is stored even after an error.
    fn receive(inputs: Inputs<'_, Self>, object: &mut Option<Object<Self::State>>, message: &Message) -> Result<()>;

    /// Applies timeouts and polls the peer's records. Returns the time of the next call, if one is needed.
    fn reconcile(inputs: Inputs<'_, Self>, state: &mut Self::State) -> Option<Timestamp>;

    /// Records the result of the outbox entry `id`. The state is discarded after an error.
    fn complete(inputs: Inputs<'_, Self>, state: &mut Self::State, id: u64, result: &Result<()>) -> Result<()>;

    /// Returns whether a state needs the event streams.
    fn expects_messages(_state: &Self::State) -> bool {
        true
    }

    /// Returns whether a state may miss a message without the event streams. They are then followed whatever their
    /// traffic.
    fn requires_streams(_state: &Self::State) -> bool {
        false
    }

    /// Runs the role's own background work. The driver cancels it at shutdown.
    async fn run(_driver: Driver<Self>) {}

    /// Returns whether the object can be deleted.
    fn is_finished(object: &Object<Self::State>) -> bool;
}

impl<R: Role> Driver<R> {
    /// Returns the account for which this driver handles an RFP.
    pub(super) fn account_for(&self, rfp: &StrongRef) -> Did {
        self.role().single_account().unwrap_or(&rfp.uri.repo).clone()
    }

    pub(crate) fn is_known_peer(&self, peer: &Did) -> bool {
        self.list().iter().any(|object| R::involves(&object.state, peer))
    }

    /// Applies `change` to an existing state, and stores the result if it succeeds.
    pub(crate) async fn modify(
        &self,
        name: &str,
        signer: &Signer,
        change: impl Fn(Inputs<'_, R>, &mut Object<R::State>) -> Result<()>,
    ) -> Result<()> {
        let apply = |facts: &dyn Facts, stored: &mut Option<Object<R::State>>| {
            let Some(mut object) = stored.clone() else { return Ok(()) };
            change(Inputs { driver: self, facts, signer }, &mut object)?;
            *stored = Some(object);
            Ok(())
        };
        self.transition(name, Reads::new(self.network()), apply).await?
    }
}

impl<R: Role> Copy for Inputs<'_, R> {}

impl<R: Role> Clone for Inputs<'_, R> {
    fn clone(&self) -> Self {
        *self
    }
}
