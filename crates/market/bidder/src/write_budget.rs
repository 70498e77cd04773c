//! Keeps the write budget across restarts, so that a bidder that restarts often cannot spend its burst again.
//!
//! The budget is an annotation of the bidder's MarketIdentity, which is stored at every heartbeat.

use crate::{IDENTITY_NAME, Status};
use jiff::Timestamp;
use market::Object;
use market_protocol::bidder::{WriteBudget, WriteLimits};
use market_protocol::records::Heartbeat;

const FULL_AT_ANNOTATION: &str = "market.socialweb.computer/write-budget-full-at";

/// Continues the budget of the stored MarketIdentity, or else starts a full one.
pub(crate) fn load(identity: Option<&Object<Status>>, limits: WriteLimits) -> WriteBudget {
    let full_at = identity.and_then(|identity| identity.annotations.get(FULL_AT_ANNOTATION)?.parse().ok());
    WriteBudget::resume(limits, full_at.unwrap_or_default(), Timestamp::now())
}

/// Returns the MarketIdentity to store.
pub(crate) fn identity(status: Status, budget_full_at: Timestamp) -> Object<Status> {
    let mut identity = Object::new(IDENTITY_NAME, status);
    // Heartbeats alone do not change the object.
    if budget_full_at > Timestamp::now() + Heartbeat::INTERVAL {
        identity.annotations.insert(FULL_AT_ANNOTATION.into(), format!("{budget_full_at:.0}"));
    }
    identity
}
