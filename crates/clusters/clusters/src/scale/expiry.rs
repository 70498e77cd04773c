//! Blocks a teardown if the nodes would expire before it ends, or if their expiry is unknown.
//!
//! A provider may lend a machine for a limited time, and reports that *expiry* in the machine's claim (its NodeClaim
//! object). A *teardown* is the orderly release of all nodes when a cluster is stopped or deleted. The lifecycle
//! controller runs this check first, and retries later if it fails.

use super::observation::{Claim, ClaimState};
use compute_api::NodeExpiry;

/// The earliest expiry of the joined claims, or `None` if any of them is unknown.
pub fn earliest_expiry<'a>(claims: impl IntoIterator<Item = &'a Claim>) -> Option<NodeExpiry> {
    let mut earliest = NodeExpiry::Unlimited;
    for claim in claims.into_iter().filter(|claim| claim.state == ClaimState::Joined) {
        earliest = match (earliest, claim.expiry?) {
            (NodeExpiry::At(a), NodeExpiry::At(b)) => NodeExpiry::At(a.min(b)),
            (NodeExpiry::Unlimited, other) | (other, NodeExpiry::Unlimited) => other,
        };
    }
    Some(earliest)
}

/// Whether a teardown that ends by `ends_at` (seconds since the epoch) may proceed.
///
/// # Errors
/// A human-readable reason if the teardown is blocked.
pub fn check_teardown(expiry: Option<NodeExpiry>, ends_at: i64) -> Result<(), String> {
    match expiry {
        None => Err("the provider has not reported when the nodes expire (status.nodeExpiry is absent)".to_owned()),
        Some(NodeExpiry::Unlimited) => Ok(()),
        Some(NodeExpiry::At(expires_at)) if ends_at <= expires_at => Ok(()),
        Some(NodeExpiry::At(expires_at)) => Err(format!(
            "the nodes expire at {}, before the teardown would end at {}; it continues after the expiry",
            format_time(expires_at),
            format_time(ends_at)
        )),
    }
}

fn format_time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}
