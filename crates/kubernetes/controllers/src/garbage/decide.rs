//! Decides whether to delete an object, based on the state of its owners.

use super::{FOREGROUND, propagation};
use controller_runtime::Propagation;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The state of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// It exists.
    Exists,
    /// It is being deleted in the foreground and waits for its dependents.
    Waiting,
    /// It does not exist.
    Gone,
}

impl OwnerState {
    pub(super) fn of(metadata: &ObjectMeta) -> Self {
        Self::of_existing(metadata.deletion_timestamp.is_some(), metadata.finalizers.as_deref().unwrap_or_default())
    }

    pub(super) fn of_existing(is_terminating: bool, finalizers: &[String]) -> Self {
        if is_terminating && finalizers.iter().any(|finalizer| finalizer == FOREGROUND) {
            Self::Waiting
        } else {
            Self::Exists
        }
    }
}

/// The action to take on an object.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    /// Leave it unchanged.
    Keep,
    /// Remove the owner references with these uids.
    RemoveOwners(Vec<String>),
    /// Delete it.
    Delete(Propagation),
}

/// Decides on an object, given the uid and state of each owner.
pub(super) fn verdict(metadata: &ObjectMeta, owners: &[(String, OwnerState)], has_dependents: bool) -> Verdict {
    let dangling: Vec<String> =
        owners.iter().filter(|(_, owner)| *owner != OwnerState::Exists).map(|(uid, _)| uid.clone()).collect();
    if dangling.is_empty() {
        return Verdict::Keep;
    }
    if dangling.len() < owners.len() {
        return Verdict::RemoveOwners(dangling);
    }
    let owner_is_waiting = owners.iter().any(|(_, owner)| *owner == OwnerState::Waiting);
    match propagation(metadata) {
        // Foreground deletion cascades to this object's own dependents.
        Propagation::Background if owner_is_waiting && has_dependents => Verdict::Delete(Propagation::Foreground),
        propagation => Verdict::Delete(propagation),
    }
}
