//! Gates a deployment on the verdict of Odin, the discovery service, when Odin runs as a target that Idunn manages.
//! Also defines how a deployment behaves while Odin is unavailable.

use super::transaction::{
    abort_step, can_abort_safely, enforce_deadline, extend_deadline, is_overdue, truncate_message,
};
use super::view::View;
use super::{Failure, Kind, Phase, Step, Transaction, Verdict, Wait, WaitReason};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a phase waits for Odin while the incumbent is fenced and can be restored. Covers one restart of Odin.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks that Odin's verdict lets the transaction leave its phase.
///
/// The last check happens just before [`Phase::Routing`]. Reaching that phase therefore records durably that Odin
/// reported `tx.instance` as ready, because any other instance starts again at [`Phase::Starting`].
pub(super) fn check_verdict(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    if tx.kind == Kind::Restart || view.observed.odin.is_none() {
        return Ok(());
    }
    let abort = |reason: &str| abort_step(view, tx, Failure::Unproven(tx.phase, truncate_message(reason)));
    let wait_reason = match view.fresh(&view.observed.odin) {
        None => WaitReason::Unknown("Odin's report"),
        Some(Verdict::Unavailable(outage)) => {
            let wait_reason = WaitReason::Missing(outage.clone());
            // Until the transaction takes over the target, the old process still serves, so waiting is harmless.
            if tx.taken.is_none() {
                return Err(extend_deadline(view, tx, Wait::on(wait_reason, RETRY_INTERVAL)));
            }
            if can_abort_safely(view, tx) && (is_overdue(view, tx) || view.now.since(&tx.since) >= OUTAGE_TIMEOUT) {
                return Err(abort(&outage.why));
            }
            wait_reason
        }
        Some(Verdict::Ready) => return Ok(()),
        Some(_) if tx.phase == Phase::Sealing => return Ok(()),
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
