//! Decides which VMs of an object to rent and to release, and when the object ends. Nothing here performs I/O.
//!
//! The caller stores the status of a [`Plan`] before it performs the effects. Each rental carries the start of its
//! attempt, which the status also holds, so a plan can be computed again after a crash at any point.

mod contract;
#[cfg(test)]
mod tests;

use crate::declaration::{Declaration, EndWhen, State};
use crate::request::Origin;
use crate::status::{ContractPhase, ContractStatus, EndReason, Phase, Status, whole_seconds};
use jiff::{SignedDuration, Timestamp};
use rental::{Rental, Request};
use std::collections::BTreeSet;

/// The snapshot from which a [`Plan`] is computed.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) declaration: &'a Declaration,
    pub(crate) status: &'a Status,
    /// The rentals that were requested for this object, including the ended ones that are still known.
    pub(crate) rentals: &'a [(Origin, Rental)],
    /// The start of the time limit.
    pub(crate) started_at: Timestamp,
    pub(crate) is_deleted: bool,
    pub(crate) permission: Permission,
    pub(crate) now: Timestamp,
}

/// The extent to which the gateway may rent for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Rent,
    /// The gateway is not the record's writer, or the owner has signed out. It keeps the existing VMs, and requests no others.
    Keep,
    /// The account is suspended or being deleted. Its VMs are released.
    Suspended,
}

/// The next status of an object, and the calls to the rental service.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) status: Status,
    pub(crate) effects: Vec<Effect>,
    /// The next time at which the plan changes although its input does not.
    pub(crate) wake_at: Option<Timestamp>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    /// Requests a VM for the attempt that started at `attempt`.
    Request { contract: String, attempt: Timestamp, request: Box<Request> },
    /// Releases the rental with this ID.
    Release(String),
    /// Sets the expiry of the rental with this ID.
    SetExpiry(String, Timestamp),
    /// Starts a service of the rental with this ID.
    StartService(String, rental::GuestService),
}

pub(crate) fn plan(input: Input<'_>) -> Plan {
    let Input { declaration, status: previous, now, .. } = input;
    let expires_at = deadline(declaration, input.started_at);
    let mut end_reason = match previous.end_reason {
        None if expires_at.is_some_and(|deadline| now >= deadline) => Some(EndReason::Deadline),
        None if input.is_deleted => Some(EndReason::Deleted),
        reason => reason,
    };

    let context = contract::Context { input, expires_at, is_ending: end_reason.is_some() };
    let mut effects = Vec::new();
    let mut contracts: Vec<_> = (declaration.contracts.iter())
        .map(|contract| contract::plan(context, &contract.name, Some(contract), &mut effects))
        .collect();
    let removed: BTreeSet<_> = (input.rentals.iter())
        .filter(|(origin, rental)| {
            rental.phase != rental::Phase::Ended && contracts.iter().all(|status| status.name != origin.contract)
        })
        .map(|(origin, _)| &origin.contract)
        .collect();
    contracts.extend(removed.into_iter().map(|name| contract::plan(context, name, None, &mut effects)));

    if end_reason.is_none() && is_complete(input, &contracts) {
        end_reason = Some(EndReason::Complete);
    }
    let has_vms = input.rentals.iter().any(|(_, rental)| rental.phase != rental::Phase::Ended);
    let ended_at = previous.ended_at.or((end_reason.is_some() && !has_vms).then_some(whole_seconds(now)));
    let phase = match end_reason {
        Some(_) if ended_at.is_some() => Phase::Ended,
        Some(EndReason::Deleted) => Phase::Deleting,
        Some(_) => Phase::Ending,
        None if input.permission != Permission::Rent && !has_vms => Phase::Pending,
        None => summarize(&contracts),
    };
    let deployed = contracts.iter().filter(|contract| contract.phase == ContractPhase::Deployed).count();
    let requested = declaration.contracts.iter().filter(|contract| contract.state == State::Requested).count();
    let retries = contracts.iter().filter_map(|contract| contract.attempt.as_ref()?.retry_at);
    let next_time = retries.chain(expires_at).filter(|time| *time > now).min();
    let wake_at = if end_reason.is_none() { next_time } else { None };
    let status = Status {
        phase,
        message: first_message(&contracts),
        ready_contracts: Some(format!("{deployed}/{requested}")),
        contracts,
        expires_at,
        end_reason,
        ended_at,
        ..previous.clone()
    };
    Plan { status, effects, wake_at }
}

/// Returns the time at which an EphemeralInfra ends.
pub(crate) fn deadline(declaration: &Declaration, started_at: Timestamp) -> Option<Timestamp> {
    declaration.ttl_seconds.map(|ttl| add(started_at, SignedDuration::from_secs(ttl.into())))
}

/// Returns the final status for a record whose object no longer exists.
pub(crate) fn deleted_status(now: Timestamp) -> Status {
    let end_reason = Some(EndReason::Deleted);
    let ended_at = Some(whole_seconds(now));
    Status { phase: Phase::Ended, end_reason, ended_at, ..Status::default() }
}

/// Shows in the status that the rental service has rejected a contract's request. The next plan repeats the request.
pub(crate) fn report_rejection(status: &mut Status, contract: &str, message: String) {
    if let Some(contract) = status.contracts.iter_mut().find(|status| status.name == contract) {
        contract.phase = ContractPhase::Failed;
        contract.message = Some(message);
    }
    status.phase = Phase::Degraded;
    status.message = first_message(&status.contracts);
}

/// Returns whether an EphemeralInfra has contracts, and none of them can run again without an edit.
fn is_complete(input: Input<'_>, contracts: &[ContractStatus]) -> bool {
    let is_over = |contract: &ContractStatus| match &contract.attempt {
        Some(attempt) => attempt.finished && attempt.retry_at.is_none(),
        None => contract.phase == ContractPhase::Released,
    };
    input.declaration.end_when == Some(EndWhen::Complete)
        && input.permission == Permission::Rent
        && !input.declaration.contracts.is_empty()
        && contracts.iter().all(is_over)
}

pub(crate) fn summarize(contracts: &[ContractStatus]) -> Phase {
    const BY_PRIORITY: [(ContractPhase, Phase); 6] = [
        (ContractPhase::Failed, Phase::Degraded),
        (ContractPhase::Releasing, Phase::Releasing),
        (ContractPhase::Requesting, Phase::Deploying),
        (ContractPhase::Deployed, Phase::Deployed),
        (ContractPhase::Staged, Phase::Staged),
        (ContractPhase::Released, Phase::Released),
    ];
    let first = BY_PRIORITY.into_iter().find(|(phase, _)| contracts.iter().any(|contract| contract.phase == *phase));
    first.map_or(Phase::Staged, |(_, summary)| summary)
}

/// Returns the message of the first failed contract, or else of any contract.
fn first_message(contracts: &[ContractStatus]) -> Option<String> {
    let with_message = contracts.iter().filter(|contract| contract.message.is_some());
    let contract = with_message.min_by_key(|contract| contract.phase != ContractPhase::Failed)?;
    Some(format!("{}: {}", contract.name, contract.message.as_ref()?))
}

fn add(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}
