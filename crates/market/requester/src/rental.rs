//! Converts a node's contract to a `Rental`, the summary in a Cluster's status, and explains its failures.

#[cfg(test)]
mod tests;

use crate::node_contract::{JOINED_AT, NodeContract};
use crate::{kernel_support, stored_messages};
use api::market::{Rental, RentalBid, RentalStep};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use market_protocol::ErrorKind;
use market_protocol::requester::{Candidate, Contract, Outcome, Step};
use market_protocol::wire_messages::lacks_vouch;
use std::collections::BTreeSet;

/// The outcome of a rental that the cluster ended because it no longer needed the node.
pub(crate) const COMPLETE: &str = "Complete";
/// The outcome of a rental whose node became unreachable or never joined.
const BIDDER_LOST: &str = "BidderLost";
pub(crate) const JOINED: &str = "Joined";
const RELEASING: &str = "Releasing";
const RELEASED: &str = "Released";

// These limits keep the Cluster object small, although bidders control the number and the text of the responses.
const MAX_BIDS: usize = 8;
const MAX_BID_MESSAGE_CHARS: usize = 200;
const MAX_DENIALS_IN_MESSAGE: usize = 3;
const MAX_ACTIVE_RENTALS: usize = 32;
const MAX_LOST_RENTALS: usize = 8;
const MAX_OTHER_ENDED_RENTALS: usize = 5;

pub(crate) fn summarize(contract: &NodeContract) -> Rental {
    let (outcome, message) = match failure(contract) {
        Some((outcome, message)) => (Some(outcome), Some(message)),
        None if contract.is_active() => (None, None),
        None => (Some(COMPLETE), release_problem(contract.state())),
    };
    let mut bids = bids(contract.state());
    if let Some(winning_bid) = bids.first_mut().filter(|_| contract.lacks_images()) {
        let limitation =
            if contract.lacks_volumes() { stored_messages::NO_VOLUMES } else { stored_messages::NO_IMAGES };
        winning_bid.message = Some(limitation.to_owned());
    }
    Rental {
        node: contract.node_name().to_owned(),
        contract: contract.name().to_owned(),
        bids,
        winner: contract.winner().map(str::to_owned),
        steps: steps(contract),
        outcome: outcome.map(str::to_owned),
        message,
    }
}

/// Lists one response per bidder, most relevant first.
fn bids(state: &Contract) -> Vec<RentalBid> {
    let response = |bidder: &atproto::Did, result: &str| RentalBid {
        bidder: bidder.to_string(),
        result: result.to_owned(),
        ..RentalBid::default()
    };
    let offer =
        |bid: &Candidate, result| RentalBid { cost: bid.cost.try_into().ok(), ..response(bid.bidder(), result) };
    let mut bids: Vec<_> = state.winner.iter().map(|winner| offer(&winner.bid, "Won")).collect();
    for bid in &state.bids {
        let loss = state.winner.as_ref().map(|winner| {
            if winner.bid.cost < bid.cost { "the winning bid is cheaper" } else { "the winning bid arrived first" }
        });
        bids.push(RentalBid { message: loss.map(str::to_owned), ..offer(bid, "Offered") });
    }
    for (errors, result) in [(&state.replaced, "Replaced"), (&state.denied, "Denied"), (&state.declined, "Declined")] {
        for (bidder, error) in errors {
            let message = single_line(&error.message).chars().take(MAX_BID_MESSAGE_CHARS).collect();
            // A bidder that was not reached because of a failure on this side has not declined.
            let result = if error.is_unsent() { "Invited" } else { result };
            bids.push(RentalBid { message: Some(message), ..response(bidder, result) });
        }
    }
    bids.extend(state.invited.iter().map(|bidder| response(bidder, "Invited")));
    let mut listed = BTreeSet::new();
    bids.into_iter().filter(|bid| listed.insert(bid.bidder.clone())).take(MAX_BIDS).collect()
}

/// Removes the control characters from a bidder's text, which users will see in a terminal.
fn single_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn steps(contract: &NodeContract) -> Vec<RentalStep> {
    let mut steps = Vec::new();
    for transition in &contract.state().history {
        let name = match transition.step {
            Step::Requested => "Requested",
            Step::RfpSubmitted => "Published",
            Step::WinnerSelected => "WinnerSelected",
            Step::Accepted => "Accepted",
            Step::Receipt => "Confirmed",
            // `Held` means that the VM is ready for use. For a node, it immediately follows the bidder's confirmation,
            // so it adds no information.
            Step::Held => continue,
            Step::Releasing => RELEASING,
            Step::Released => RELEASED,
        };
        steps.push(step(name, transition.time));
    }
    steps.extend(contract.time(JOINED_AT).map(|time| step(JOINED, time)));
    steps.sort_by_key(|step| step.time.0);
    steps
}

fn step(name: &str, time: Timestamp) -> RentalStep {
    // Truncating to the stored precision lets an unchanged rental compare equal to its stored copy.
    RentalStep {
        name: name.to_owned(),
        time: MicroTime(Timestamp::from_microsecond(time.as_microsecond()).unwrap_or(time)),
    }
}

pub(crate) fn time_of(rental: &Rental, step_name: &str) -> Option<Timestamp> {
    Some(rental.steps.iter().find(|step| step.name == step_name)?.time.0)
}

pub(crate) fn sign_in_required(owner: &str) -> String {
    format!(
        "the sign-in of {owner} has expired or does not permit renting. Sign in again with `socialweb-computer \
         login`, or in the web console"
    )
}

/// Returns the outcome and its explanation if the rental has failed.
pub(crate) fn failure(contract: &NodeContract) -> Option<(&'static str, String)> {
    if let Some(reason) = contract.loss() {
        return Some((BIDDER_LOST, reason.to_owned()));
    }
    let state = contract.state();
    let owner = contract.owner();
    let cause = single_line(&state.message);
    let from_winner = || format!("bidder {}: {cause}", contract.winner().unwrap_or_default());
    // Revoked tokens are noticed only when a write fails. Retrying it until the contract's timeout would not help.
    let writes = state.outbox.entries().iter().filter(|entry| entry.action.is_write());
    let is_signed_out = writes.flat_map(|entry| &entry.last_error).any(|error| error.kind == ErrorKind::Forbidden);
    if is_signed_out && contract.confirmed_at().is_none() {
        return Some(("SignInRequired", sign_in_required(owner)));
    }
    Some(match state.outcome? {
        Outcome::Complete => return None,
        Outcome::NoBids | Outcome::BidsDenied => match explain_denials(state) {
            Some(message) => ("PolicyDenied", message),
            None => ("NoBids", explain_no_bids(state, &cause)),
        },
        Outcome::WriteFailed => ("WriteFailed", format!("cannot publish the request as {owner}: {cause}")),
        Outcome::NoReceipt => ("NotConfirmed", cause),
        Outcome::ReceiptInvalid => (BIDDER_LOST, from_winner()),
        // A bidder whose VMs never join must not win every retry.
        Outcome::Terminated | Outcome::NetworkTimeout if contract.time(JOINED_AT).is_none() => {
            (BIDDER_LOST, from_winner())
        }
        Outcome::Terminated if state.has_expired() => ("Expired", cause),
        Outcome::Terminated | Outcome::NetworkTimeout => ("Terminated", from_winner()),
    })
}

/// Returns `None` if neither party's policy denied a bid.
fn explain_denials(state: &Contract) -> Option<String> {
    let errors = state.denied.values().chain(state.declined.values());
    let denials: Vec<_> =
        errors.filter(|error| error.kind == ErrorKind::Forbidden).take(MAX_DENIALS_IN_MESSAGE).collect();
    let reasons =
        denials.iter().map(|error| single_line(&error.message)).reduce(|text, reason| format!("{text}; {reason}"))?;
    let fix = if denials.into_iter().any(lacks_vouch) {
        "The owner and the bidder must vouch for each other, on the Market page of a gateway's console (CLI: \
         `socialweb-computer market vouch add`)"
    } else {
        "Change the cluster's market policy (CLI: `cluster update --market-policy`), or contact the bidder's operator"
    };
    Some(format!("the rental was not allowed: {reasons}. {fix}"))
}

fn explain_no_bids(state: &Contract, cause: &str) -> String {
    let size = state.spec.vm.resources().unwrap_or_default();
    let excluded = match state.spec.deny_bidder_dids.len() {
        0 => String::new(),
        count => format!(" ({count} excluded as denied bidders, or because their nodes cannot attach volumes)"),
    };
    let architecture = state.spec.vm.architecture().unwrap_or_default();
    format!(
        "no bids for {} CPU, {} MiB of memory and {} MiB of disk: {cause}{excluded}. Check that a bidder is online and \
         has {architecture} capacity, or request smaller nodes",
        size.cpus, size.memory_mib, size.disk_mib
    )
}

fn release_problem(state: &Contract) -> Option<String> {
    let error = state.outbox.entries().iter().find_map(|entry| entry.last_error.as_ref())?;
    Some(format!("the release will be retried: {}", single_line(&error.message)))
}

/// Marks a rental whose contract no longer exists as released.
pub(crate) fn finish(rental: &mut Rental, now: Timestamp) {
    if time_of(rental, RELEASED).is_none() {
        rental.steps.push(step(RELEASED, now));
    }
    if rental.outcome.get_or_insert_with(|| COMPLETE.to_owned()) == COMPLETE {
        rental.message = None;
    }
}

/// Adds or replaces `rental`, and drops the oldest entries above the limits. Lost rentals have their own limit, because
/// they determine which bidders are avoided.
pub(crate) fn insert(rentals: &mut Vec<Rental>, rental: Rental) {
    rentals.retain(|other| other.contract != rental.contract);
    rentals.push(rental);
    // An old rental that has just ended counts as recent.
    rentals.sort_by_key(|rental| std::cmp::Reverse(rental.steps.last().map(|step| step.time.0)));
    let (mut active, mut lost, mut ended) = (0, 0, 0);
    let mut dropped = Vec::new();
    rentals.retain(|rental| {
        let (count, limit) = match rental.outcome.as_deref() {
            None => (&mut active, MAX_ACTIVE_RENTALS),
            Some(BIDDER_LOST) => (&mut lost, MAX_LOST_RENTALS),
            Some(_) if kernel_support::lacks_images(rental) => (&mut lost, MAX_LOST_RENTALS),
            Some(_) => (&mut ended, MAX_OTHER_ENDED_RENTALS),
        };
        *count += 1;
        if *count > limit {
            dropped.push(rental.clone());
        }
        *count <= limit
    });
    // A failure to join must not outlast the rental that has cleared its bidder.
    rentals.retain(|rental| !(has_failed_to_join(rental) && has_joined_since(&dropped, rental)));
    rentals.sort_by_key(|rental| rental.steps.first().map(|step| step.time.0));
}

/// Lists the bidders that have lost a node after `since`.
pub(crate) fn bidders_lost_since(rentals: &[Rental], since: Timestamp) -> Vec<String> {
    let is_recent =
        |rental: &&Rental| time_of(rental, RELEASING).or(time_of(rental, RELEASED)).is_none_or(|end| end > since);
    let lost = rentals.iter().filter(|rental| rental.outcome.as_deref() == Some(BIDDER_LOST)).filter(is_recent);
    lost.filter_map(|rental| rental.winner.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Lists the bidders whose latest node never joined, for example because it has another architecture. A node that is
/// still starting does not count.
pub(crate) fn bidders_that_failed_to_join(rentals: &[Rental]) -> BTreeSet<String> {
    let failures = rentals.iter().filter(|rental| has_failed_to_join(rental) && !has_joined_since(rentals, rental));
    failures.filter_map(|rental| rental.winner.clone()).collect()
}

fn has_failed_to_join(rental: &Rental) -> bool {
    rental.outcome.as_deref() == Some(BIDDER_LOST) && time_of(rental, JOINED).is_none()
}

/// Returns whether one of `rentals` has joined from the winner of `failure`, after that rental was requested.
fn has_joined_since(rentals: &[Rental], failure: &Rental) -> bool {
    let requested_at = failure.steps.first().map(|step| step.time.0);
    rentals.iter().any(|rental| rental.winner == failure.winner && time_of(rental, JOINED) > requested_at)
}
