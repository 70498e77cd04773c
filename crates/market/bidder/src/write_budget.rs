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

#[cfg(test)]
mod tests {
    use super::*;
    use market_protocol::bidder::Commitments;
    use market_protocol::records::Resources;
    use serde_json::json;

    #[test]
    fn the_stored_identity_carries_a_low_budget_across_a_restart() {
        let status = json!({
            "did": "did:plc:bidder", "role": "bidder", "phase": "Ready", "message": "", "suspended": false,
            "capacity": Resources::default(), "policy": "open", "operators": [], "ticket": "",
        });
        let status: Status = serde_json::from_value(status).unwrap();
        for (points, is_stored, can_bid) in [(2, false, true), (300, true, true), (3000, true, false)] {
            let mut budget = load(None, WriteLimits::REFERENCE);
            budget.spend(points, Timestamp::now());
            let stored = identity(status.clone(), budget.full_at());
            assert_eq!(stored.annotations.contains_key(FULL_AT_ANNOTATION), is_stored, "{points}");
            let resumed = load(Some(&stored), WriteLimits::REFERENCE);
            assert_eq!(resumed.check_bid(Commitments::default(), Timestamp::now()).is_ok(), can_bid, "{points}");
        }
    }
}
