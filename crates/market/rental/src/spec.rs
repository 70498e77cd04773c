//! Converts a request to the specification of a market contract.

use crate::{Request, Result};
use market_protocol::RecordType;
use market_protocol::guest_events::Topic;
use market_protocol::records::guest::RequesterDid;
use market_protocol::requester::Spec;

/// Leaves time for the user data to install packages.
const DEFAULT_READY_TIMEOUT_SECONDS: u32 = 600;
/// The time that bidders allow for the download of a requested image.
const IMAGE_DOWNLOAD_SECONDS: u32 = 1800;

/// Returns the specification of the contract `id`. `user_data` includes the requester's additions.
pub(crate) fn build(request: &Request, id: &str, user_data: String) -> Result<Spec> {
    let mut spec = Spec::new(id.to_owned(), request.vm(id, user_data));
    spec.vm.validate()?;
    crate::tunnels::extend_spec(request, &mut spec);
    spec.policy = request.parse_policy()?;
    spec.bidder_dids.clone_from(&request.bidders);
    spec.deny_bidder_dids.clone_from(&request.denied_bidders);
    if request.allow_renting {
        spec.guest_topics.push(Topic::of::<RequesterDid>());
    }
    spec.needed_until = request.expires_at;
    // A user is waiting for the answer.
    spec.end_when_refused = true;
    let default_timeout = DEFAULT_READY_TIMEOUT_SECONDS + request.image.as_ref().map_or(0, |_| IMAGE_DOWNLOAD_SECONDS);
    spec.network_timeout_seconds = Some(request.ready_timeout_seconds.unwrap_or(default_timeout));
    crate::terminal::expect_reports(request, &mut spec);
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_not_published() {
        let spec = build(&Request::new("payroll"), "vm-1", String::new()).unwrap();
        assert!(!serde_json::to_string(&spec).unwrap().contains("payroll"));
    }
}
