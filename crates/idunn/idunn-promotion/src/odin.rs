//! The part of the deployment state machine that waits for Odin, the optional service discovery server, to confirm a
//! new process.
//!
//! Odin probes the process independently, and its answer is a [`Verdict`]. What a deployment (`Transaction`) needs
//! depends on its phase:
//!
//! - `Preparing`: no new process exists yet, so Odin only has to respond.
//! - `Warming` and `Fencing`, while the new process starts and the old one stops writing: the new one must be running
//!   (`Verdict::Present`).
//! - `AwaitingReady`: it must also be ready.
//!
//! Automatic restarts never wait for Odin.

use super::transaction::{
    abort_step, can_abort_safely, enforce_deadline, extend_deadline, is_overdue, truncate_message,
};
use super::view::View;
use super::{Failure, Operation, Phase, Step, Transaction, Verdict, Wait, WaitReason};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a phase waits for Odin before it aborts, once the old process has had to stop writing. This is long enough
/// for Odin to restart.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns `Ok` if Odin's verdict lets the transaction leave its phase, and otherwise a step that waits or aborts.
///
/// The verdict need not be stored. A transaction reaches [`Phase::Routing`] only after Odin reported its process as
/// ready, and it goes back to [`Phase::Starting`] if that process is replaced.
pub(super) fn check_verdict(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    if tx.kind == Operation::Restart || view.observed.odin.is_none() {
        return Ok(());
    }
    // `Unproven` means that the new process could not be confirmed, for the given reason.
    let abort = |reason: &str| abort_step(view, tx, Failure::Unproven(tx.phase, truncate_message(reason)));
    let wait_reason = match view.if_fresh(&view.observed.odin) {
        None => WaitReason::Unknown("Odin's report"),
        Some(Verdict::Unavailable(outage)) => {
            let wait_reason = WaitReason::Missing(outage.clone());
            // The old process is still serving and writing, so waiting is harmless.
            if !tx.has_taken_over() {
                return Err(extend_deadline(view, tx, Wait::on(wait_reason, RETRY_INTERVAL)));
            }
            if can_abort_safely(view, tx)
                && (is_overdue(view, tx) || view.now.since(&tx.phase_started_at) >= OUTAGE_TIMEOUT)
            {
                return Err(abort(&outage.reason));
            }
            wait_reason
        }
        Some(Verdict::Ready) => return Ok(()),
        Some(_) if tx.phase == Phase::Preparing => return Ok(()),
        Some(Verdict::Present(_)) if tx.phase != Phase::AwaitingReady => return Ok(()),
        Some(Verdict::Present(reason) | Verdict::Disputed(reason)) => {
            if can_abort_safely(view, tx) && is_overdue(view, tx) {
                return Err(abort(reason));
            }
            WaitReason::Unproven(tx.kind, tx.phase, reason.clone())
        }
    };
    Err(enforce_deadline(view, tx, Wait::on(wait_reason, RETRY_INTERVAL))?)
}
