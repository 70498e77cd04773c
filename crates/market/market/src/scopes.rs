//! The OAuth scopes that the account of a requester or a bidder must grant.
//!
//! A `repo:` scope permits writing one collection, and an `rpc:` scope permits calling one method of a peer. Each list
//! is separated by spaces, and omits the base scope `atproto`.

use atproto::oauth::scope::{Permission, Scope};
use market_protocol::guest_events::Sender;
use market_protocol::records::{
    Accept, Association, Bid, Delete, Endorsement, Event, FreeBid, Grant, Heartbeat, HostKeys, KeyBinding, Offering,
    OnNetwork, Policy, Receipt, Relays, Rfp, Terminated, Vm, Vouch, WorkloadIdentity,
};
use market_protocol::{MessageKind, RecordType, webrtc};

/// Returns the scopes to request for renting VMs: [`required_of_requester`], and those for guest events and WebRTC.
pub fn requester() -> String {
    format!("{} {} {}", required_of_requester(), guest_events(Sender::Requester), webrtc_offers())
}

/// Returns the scopes without which a requester must sign in again: those for renting VMs, and those of [`trust`].
pub fn required_of_requester() -> String {
    format!("{} {}", renting(), trust())
}

/// Returns the scopes to request for bidding, including those for guest events and WebRTC, and those of [`trust`].
pub fn bidder() -> String {
    let identity = [KeyBinding::NSID, Offering::NSID, Heartbeat::NSID, Relays::NSID];
    let contracts = [WorkloadIdentity::NSID, FreeBid::NSID, Bid::NSID, Receipt::NSID];
    let events = [Event::NSID, OnNetwork::NSID, HostKeys::NSID, Terminated::NSID];
    let bidding = join(&[identity, contracts, events].concat(), &[MessageKind::Bid, MessageKind::Event]);
    format!("{bidding} {} {} {}", trust(), guest_events(Sender::Guest), webrtc_answers())
}

/// Returns the scopes for the records of the [`trust`](crate::trust) module.
pub fn trust() -> String {
    join(&[Vouch::NSID, Endorsement::NSID, Association::NSID], &[])
}

pub(crate) fn renting() -> String {
    join(
        &[KeyBinding::NSID, Vm::NSID, Policy::NSID, Rfp::NSID, Grant::NSID, Accept::NSID, Delete::NSID, Event::NSID],
        &[MessageKind::Rfp, MessageKind::Accept, MessageKind::Event],
    )
}

/// These scopes are optional. They are checked when an event is sent, so an older session keeps its other uses.
fn guest_events(sender: Sender) -> String {
    join(&sender.collections().collect::<Vec<_>>(), &[])
}

/// Without this optional scope, a requester uses a bidder's other endpoints.
pub(crate) fn webrtc_offers() -> String {
    join(&[webrtc::Offer::NSID], &[])
}

/// Without these optional scopes, a bidder offers no WebRTC endpoint.
pub(crate) fn webrtc_answers() -> String {
    join(&[webrtc::Listen::NSID, webrtc::Answer::NSID], &[])
}

pub(crate) fn join(collections: &[&str], calls: &[MessageKind]) -> String {
    let writes = collections.iter().map(|collection| format!("repo:{collection}"));
    let calls = calls.iter().filter_map(|kind| kind.method()).map(|method| format!("rpc:{method}?aud=*"));
    writes.chain(calls).collect::<Vec<_>>().join(" ")
}

/// Returns the first `repo:` or `rpc:` scope of `required` that `granted` does not cover.
pub(crate) fn first_missing<'a>(required: &'a str, granted: &str) -> Option<&'a str> {
    let is_granted = |scope| match Scope::parse(scope) {
        Some(Scope::Repo { collections, actions }) => collections.iter().all(|collection| {
            actions.iter().all(|action| Permission::Repo { collection, action }.is_granted_by(granted))
        }),
        Some(Scope::Rpc { methods, audience }) => {
            methods.iter().all(|method| Permission::Rpc { method, audience: &audience }.is_granted_by(granted))
        }
        _ => true,
    };
    required.split(' ').find(|scope| !is_granted(scope))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_event_scopes_are_requested_but_not_required() {
        assert!(!required_of_requester().contains(".guest."));
        assert_eq!(first_missing(&guest_events(Sender::Requester), &requester()), None);
        assert_eq!(first_missing(&guest_events(Sender::Guest), &bidder()), None);
    }

    #[test]
    fn webrtc_scopes_are_requested_but_not_required() {
        assert!(!required_of_requester().contains(".ingress."));
        assert_eq!(first_missing(&webrtc_offers(), &requester()), None);
        assert_eq!(first_missing(&webrtc_answers(), &bidder()), None);
    }

    #[test]
    fn a_wider_grant_suffices_and_a_narrower_one_does_not() {
        assert_eq!(first_missing(&renting(), &requester()), None);
        assert_eq!(first_missing(&renting(), &required_of_requester()), None);
        assert_eq!(first_missing(&bidder(), "atproto transition:generic"), None);
        assert_eq!(first_missing(&trust(), "repo:*?action=create"), Some("repo:sh.tangled.graph.vouch"));
        assert_eq!(first_missing(&renting(), "repo:*"), Some("rpc:com.publicdomainrelay.temp.market.submitRfp?aud=*"));
    }
}
