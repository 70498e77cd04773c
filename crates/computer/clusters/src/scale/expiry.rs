//! Blocks a teardown if the nodes would expire before it ends, or if their expiry is unknown.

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
        Some(NodeExpiry::At(expires_at)) => {
            Err(format!("the nodes expire at {expires_at}, before the teardown would end at {ends_at}"))
        }
    }
}
