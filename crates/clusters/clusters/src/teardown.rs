//! Blocks a teardown if the nodes would expire before it ends, or if their expiry is unknown.
//!
//! A provider may lend a machine for a limited time, and reports that *expiry* in the machine's claim (its NodeClaim
//! object). A *teardown* is the orderly release of all nodes when a cluster is stopped or deleted. The lifecycle
//! controller runs this check first, and retries later if it fails.

use crate::claim_summary::{Claim, ClaimState};
use compute_api::NodeExpiry;

/// The earliest expiry of the joined claims, or `None` if any of them is unknown.
pub(crate) fn earliest_expiry<'a>(claims: impl IntoIterator<Item = &'a Claim>) -> Option<NodeExpiry> {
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
pub(crate) fn check_teardown(expiry: Option<NodeExpiry>, ends_at: i64) -> Result<(), String> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use NodeExpiry::{At, Unlimited};

    const NOW: i64 = 1_000_000;

    fn claim(state: ClaimState) -> Claim {
        Claim {
            name: "a".to_owned(),
            node: "a".to_owned(),
            pod_range: None,
            state,
            message: String::new(),
            expiry: None,
        }
    }

    #[test]
    fn unknown_or_early_expiry_blocks_teardown() {
        let claims_expiring = |expiries: &[Option<NodeExpiry>]| -> Vec<Claim> {
            expiries.iter().map(|expiry| Claim { expiry: *expiry, ..claim(ClaimState::Joined) }).collect()
        };
        assert_eq!(earliest_expiry(&claims_expiring(&[])), Some(Unlimited));
        assert_eq!(earliest_expiry(&claims_expiring(&[Some(Unlimited), Some(At(7)), Some(At(5))])), Some(At(5)));
        assert_eq!(earliest_expiry(&claims_expiring(&[Some(At(7)), None])), None);
        assert_eq!(earliest_expiry(&[claim(ClaimState::Coming)]), Some(Unlimited), "only joined claims count");
        assert!(check_teardown(None, NOW).unwrap_err().contains("nodeExpiry is absent"));
        assert_eq!(check_teardown(Some(Unlimited), NOW), Ok(()));
        assert_eq!(check_teardown(Some(At(NOW)), NOW), Ok(()));
        assert!(check_teardown(Some(At(NOW - 1)), NOW).unwrap_err().contains("before the teardown would end"));
    }
}
