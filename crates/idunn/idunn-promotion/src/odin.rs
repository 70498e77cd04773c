//! The conditions that a managed Odin adds to a deployment, and the rules for its outages.

use super::transaction::{
    abort_step, can_abort_safely, enforce_deadline, extend_deadline, is_overdue, truncate_message,
};
use super::view::View;
use super::{Failure, Kind, Note, Phase, Step, Transaction, Verdict, Wait};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a phase waits for Odin while the incumbent is fenced and can be restored. Covers one restart of Odin.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Checks that Odin's verdict lets the transaction leave its phase.
///
/// The last check precedes [`Phase::Routing`]. That phase is thus the durable record of the verdict "ready" for
/// `tx.instance`: any other instance starts again at [`Phase::Starting`].
pub(super) fn check(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    if tx.kind == Kind::Restart || view.observed.odin.is_none() {
        return Ok(());
    }
    let fail = |why: &str| abort_step(view, tx, Failure::Unproven(tx.phase, truncate_message(why)));
    let note = match view.fresh(&view.observed.odin) {
        None => Note::Unknown("Odin's report"),
        Some(Verdict::Unavailable(outage)) => {
            let note = Note::Missing(outage.clone());
            if tx.taken.is_none() {
                return Err(extend_deadline(view, tx, Wait::on(note, RETRY_INTERVAL)));
            }
            if can_abort_safely(view, tx) && (is_overdue(view, tx) || view.now.since(&tx.since) >= OUTAGE_TIMEOUT) {
                return Err(fail(&outage.why));
            }
            note
        }
        Some(Verdict::Ready) => return Ok(()),
        Some(_) if tx.phase == Phase::Sealing => return Ok(()),
        Some(Verdict::Present(_)) if tx.phase != Phase::AwaitingReady => return Ok(()),
        Some(Verdict::Present(why) | Verdict::Disputed(why)) => {
            if can_abort_safely(view, tx) && is_overdue(view, tx) {
                return Err(fail(why));
            }
            Note::Unproven(tx.kind, tx.phase, why.clone())
        }
    };
    Err(enforce_deadline(view, tx, Wait::on(note, RETRY_INTERVAL))?)
}
