//! The time for which a bidder runs a VM.

use super::Context;
use crate::error::ensure;
use crate::{Record, Result, expiry};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A VM outlives its contract by a tenth of the lifetime, and at most by this time. The requester's clock may be
/// behind, and a release by the requester lets the guest shut down.
const MAX_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(10);

/// The end of a contract, which is fixed at the bid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Lifetime {
    /// The time that the bid states.
    pub(super) expires_at: Timestamp,
    /// The time at which the bidder destroys the VM.
    pub(super) destroy_at: Timestamp,
}

impl Lifetime {
    /// Returns the lifetime that the bidder offers for a `compute.vm` record, or `None` if neither party limits it.
    pub(super) fn offer(context: &Context<'_>, vm: &Record) -> Result<Option<Self>> {
        let now = context.now;
        let requested = expiry::read(vm)?;
        if let Some(time) = requested {
            ensure!(time > now, Unservable, "the VM's expiresAt, {time}, is in the past; check the clock");
        }
        let limit = context.options.max_lifetime.and_then(|lifetime| now.checked_add(lifetime).ok());
        Ok(requested.into_iter().chain(limit).min().map(expiry::truncate).map(|expires_at| {
            let grace_period = (now.duration_until(expires_at) / 10).min(MAX_GRACE_PERIOD);
            Self { expires_at, destroy_at: expires_at.checked_add(grace_period).unwrap_or(expires_at) }
        }))
    }
}
