//! Applies the bidder's [`WriteBudget`] to its bids and its guests.

use crate::{Bids, ErrorKind, Result};
use jiff::Timestamp;
use market_protocol::bidder::{Bid, Commitments, Context, WriteBudget};
use market_protocol::pause::CallKind;
use market_protocol::records::OnNetwork;

impl Bids {
    /// Replaces the write budget. The initial one is full, and has the limits of the reference PDS.
    pub fn set_write_budget(&self, budget: WriteBudget) {
        *self.role().repository.budget() = budget;
    }

    /// Returns the time from which [`WriteBudget::resume`] continues the budget after a restart.
    pub fn write_budget_full_at(&self) -> Timestamp {
        self.role().repository.budget().full_at()
    }

    /// Checks that the bidder's account can write another bid now.
    pub fn check_write_budget(&self) -> Result<()> {
        let repository = &self.role().repository;
        // The inbox would retry a retryable error for longer than the auction lasts.
        let decline = |error| ErrorKind::CapacityExceeded.error(format!("the bidder cannot publish a bid: {error}"));
        repository.check_pause(CallKind::Write).map_err(decline)?;
        let commitments = self.commitments();
        repository.budget().check_bid(commitments, Timestamp::now())
    }

    /// Queues an address of the guest of the bid `name` for publication. A tagged one counts as a guest event.
    pub async fn report_address(&self, name: &str, address: &OnNetwork) -> Result<()> {
        let report = |bid: &mut Bid, context: &Context<'_>| bid.report_address(context, address);
        match address.tag {
            None => self.update(name, report).await,
            Some(_) => self.update_for_guest(name, report).await,
        }
    }

    /// Like [`Self::update`], for a change that queues one event at the expense of the bid's guest.
    pub(crate) async fn update_for_guest(
        &self,
        name: &str,
        publish: impl Fn(&mut Bid, &Context<'_>) -> Result<()> + Send + Sync,
    ) -> Result<()> {
        self.update(name, |bid, context| {
            let commitments = self.commitments();
            self.role().repository.budget().publish_for_guest(context, commitments, bid, |bid| publish(bid, context))
        })
        .await
    }

    pub(crate) fn commitments(&self) -> Commitments {
        Commitments::of(self.list().iter().map(|object| &object.state), Timestamp::now())
    }
}
