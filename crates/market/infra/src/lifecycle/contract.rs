//! The decisions for one contract.
//!
//! A requested contract has one *attempt* at a time, and an attempt has at most one rental. Every other rental of the
//! contract is released, and a VM is requested only after those have ended.

use super::{Effect, Input, Permission, add};
use crate::declaration::{ContractSpec, State};
use crate::guest_services;
use crate::request;
use crate::status::{Address, Attempt, ContractPhase, ContractStatus, truncate, whole_seconds};
use jiff::{SignedDuration, Timestamp};
use market_protocol::records::TerminationReason;
use market_protocol::requester::Outcome;
use rental::{Phase, Rental};

const INITIAL_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(15);
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(5);
pub(super) const OUTDATED_MESSAGE: &str =
    "the VM runs with earlier settings; to replace it, rename the contract, or release it and request it again";

/// The facts that all contracts of an object share.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) input: Input<'a>,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) is_ending: bool,
}

/// Returns the status of the contract `name`, and appends its effects. `contract` is `None` if it has been removed.
pub(super) fn plan(
    context: Context<'_>,
    name: &str,
    contract: Option<&ContractSpec>,
    effects: &mut Vec<Effect>,
) -> ContractStatus {
    let input = context.input;
    let previous = input.status.contracts.iter().find(|status| status.name == name);
    let mut status = previous.cloned().unwrap_or_else(|| ContractStatus { name: name.into(), ..Default::default() });
    let rentals = || input.rentals.iter().filter(|(origin, _)| origin.contract == name);
    let rental_of = |status: &ContractStatus| {
        let started_at = status.attempt.as_ref()?.started_at;
        rentals().find(|(origin, _)| origin.attempt == started_at).map(|(_, rental)| rental)
    };

    let requested = contract.filter(|contract| contract.state == State::Requested);
    let is_stopped = context.is_ending || input.permission == Permission::Suspended;
    let mut request = None;
    match requested {
        Some(contract) if !is_stopped => {
            let rental = rental_of(&status);
            request = advance(context, contract, rental, &mut status);
        }
        // The result of a finished contract remains visible, and a suspension does not make it run again.
        Some(_) if status.attempt.as_ref().is_some_and(|attempt| attempt.finished && attempt.retry_at.is_none()) => {}
        _ => {
            let is_over = context.is_ending || contract.is_none_or(|contract| contract.state == State::Released);
            status.phase = if is_over { ContractPhase::Released } else { ContractPhase::Staged };
            status.attempt = None;
            status.message = None;
            status.addresses = Vec::new();
            status.expires_at = None;
            if !is_over {
                (status.rental, status.winner, status.receipt) = (None, None, None);
            }
        }
    }

    let current = rental_of(&status);
    if let (Some(rental), Some(expires_at)) = (current.filter(|rental| rental.is_active()), context.expires_at)
        && rental.expires_at != Some(expires_at)
    {
        effects.push(Effect::SetExpiry(rental.id.clone(), expires_at));
    }
    if let (Some(rental), Some(contract)) = (current.filter(|rental| rental.is_active()), requested) {
        let due = guest_services::due_starts(&contract.vm, rental);
        effects.extend(due.into_iter().map(|service| Effect::StartService(rental.id.clone(), service)));
        if let Some(failure) = guest_services::failure(rental) {
            status.message = Some(truncate(&failure));
        }
    }
    let repeats_release = observe_release_request(contract, &mut status);
    for (_, rental) in rentals() {
        if rental.phase == Phase::Ended || current.is_some_and(|current| current.id == rental.id) {
            continue;
        }
        if rental.is_active() || repeats_release {
            effects.push(Effect::Release(rental.id.clone()));
        }
        status.phase = ContractPhase::Releasing;
        status.rental = Some(rental.name.clone());
        request = None;
    }
    effects.extend(request);
    status
}

/// Updates the status of a requested contract. Returns the request to make, if its attempt has no rental yet.
fn advance(
    context: Context<'_>,
    contract: &ContractSpec,
    rental: Option<&Rental>,
    status: &mut ContractStatus,
) -> Option<Effect> {
    let now = context.input.now;
    let settings_hash = contract.vm.hash();
    let is_outdated = status.attempt.as_ref().is_some_and(|attempt| attempt.settings_hash != settings_hash);
    if let Some(rental) = rental {
        observe(rental, status, now);
        // A VM may hold data as soon as a bidder has confirmed it, so an edit replaces only an open request.
        let is_replaceable = rental.phase == Phase::Requesting && is_outdated;
        if rental.phase != Phase::Ended && !is_replaceable {
            status.message = (is_outdated && rental.is_active()).then(|| OUTDATED_MESSAGE.into());
            status.message = status.message.take().or_else(|| request::substitution(&contract.vm, rental));
            return None;
        }
    }

    let fresh = |failures| Attempt { started_at: now, settings_hash, failures, finished: false, retry_at: None };
    let attempt = match status.attempt.clone() {
        None => fresh(0),
        Some(_) if is_outdated => fresh(0),
        Some(attempt) if !attempt.finished => attempt,
        Some(attempt) if attempt.retry_at.is_some_and(|time| now >= time) => fresh(attempt.failures.saturating_add(1)),
        Some(_) => return None,
    };
    // If the rental service has rejected this attempt, the reason stays visible while the request is repeated.
    let is_repeated = status.attempt.as_ref() == Some(&attempt);
    let rejection = if is_repeated { status.message.take() } else { None };
    *status = ContractStatus { name: contract.name.clone(), ..ContractStatus::default() };
    match request::build(&contract.vm, context.expires_at) {
        Err(reason) => (status.phase, status.message) = (ContractPhase::Failed, Some(truncate(&reason))),
        Ok(_) if context.input.permission != Permission::Rent => {}
        Ok(request) => {
            let started_at = attempt.started_at;
            status.phase = if rejection.is_some() { ContractPhase::Failed } else { ContractPhase::Requesting };
            status.attempt = Some(attempt);
            status.message = rejection;
            let contract = contract.name.clone();
            let request = Box::new(request);
            return Some(Effect::Request { contract, attempt: started_at, request });
        }
    }
    None
}

/// Copies the state of the current attempt's rental into the status.
fn observe(rental: &Rental, status: &mut ContractStatus, now: Timestamp) {
    status.rental = Some(rental.name.clone());
    status.winner = rental.bidder.as_ref().map(ToString::to_string);
    status.receipt.clone_from(&rental.receipt);
    status.expires_at = rental.expires_at.filter(|_| rental.is_active());
    let reports = if rental.is_active() { rental.addresses.as_slice() } else { &[] };
    status.addresses =
        reports.iter().map(|report| Address { tag: report.tag.clone(), address: report.address.clone() }).collect();
    status.phase = match rental.phase {
        Phase::Requesting | Phase::Starting => ContractPhase::Requesting,
        Phase::Ready => ContractPhase::Deployed,
        Phase::Releasing => ContractPhase::Releasing,
        Phase::Ended => return observe_end(rental, status, now),
    };
}

fn observe_end(rental: &Rental, status: &mut ContractStatus, now: Timestamp) {
    let Some(attempt) = status.attempt.as_mut().filter(|attempt| !attempt.finished) else { return };
    let (outcome, termination) =
        rental.end.as_ref().map_or((Outcome::Complete, None), |end| (end.outcome, end.termination));
    let is_orderly = outcome == Outcome::Complete || termination == Some(TerminationReason::GuestPoweroff);
    attempt.finished = true;
    // Without a receipt no VM has run, so another attempt cannot repeat any work.
    if !is_orderly && rental.receipt.is_none() {
        let delay = (INITIAL_RETRY_DELAY * (1 << attempt.failures.min(8))).min(MAX_RETRY_DELAY);
        attempt.retry_at = Some(add(whole_seconds(now), delay));
    }
    status.phase = if is_orderly { ContractPhase::Released } else { ContractPhase::Failed };
    status.message = rental.end.as_ref().map(|end| truncate(&end.message));
}

/// Returns whether a released contract has a later `releaseRequestedAt` than its status, which is then updated.
fn observe_release_request(contract: Option<&ContractSpec>, status: &mut ContractStatus) -> bool {
    let released = contract.filter(|contract| contract.state == State::Released);
    let requested_at = released.and_then(|contract| contract.release_requested_at.as_deref());
    let time = |text: Option<&str>| text.and_then(|text| atproto::datetime::parse(text).ok());
    let is_later = time(requested_at) > time(status.release_requested_at.as_deref());
    if is_later {
        status.release_requested_at = requested_at.map(String::from);
    }
    is_later
}
