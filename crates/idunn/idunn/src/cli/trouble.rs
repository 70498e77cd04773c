//! What is wrong with a target that its records do not tell. The daemon sees most of it, but cannot say so when its disk is
//! full or it does not run, so whoever asks looks for themselves.

use super::Records;
use crate::bindings::BindingError;
use crate::workload::Observed;
use idunn_promotion::{Failure, Outcome, State, Transaction};
use idunn_runtime::{Digest, Name};
use std::fs;

/// Limits on the output of a failed candidate that `idunn up` prints.
const OUTPUT_BYTES: usize = 16 << 10;
const OUTPUT_LINES: usize = 20;

/// Why what the record calls admitted does not serve, as far as this host shows it. A transaction under way may have ended
/// it, and says so itself.
pub(super) fn absence(records: &Records, state: &State) -> Option<String> {
    if state.owner().is_some() {
        return None;
    }
    if let Some(admitted) = state.serving() {
        let built = records.built.get(&state.target, &admitted.sealed.release).ok()?;
        // What cannot be seen is not known, and never taken for gone.
        let seen = records.drivers.workload(built.plan.binding()).ok()?.observe(&admitted.member.instance).ok()?;
        let runs = matches!(seen, Observed::Running(_));
        return (!runs).then(|| "no process of the admitted release runs".to_owned());
    }
    let release = state.site?.shown.release;
    let built = records.built.get(&state.target, &release).ok()?;
    let binding = built.plan.binding();
    let (link, shown) = (binding.current_link(), binding.release_root().as_path().join(release.hex()));
    let what = match (fs::canonicalize(link.as_path()), fs::canonicalize(shown)) {
        (Ok(named), Ok(shown)) if named == shown => return None,
        (Ok(_), _) => "leads to something else than the release that is shown",
        (Err(_), _) => "leads nowhere",
    };
    Some(format!("{link} {what}: `idunn up {} --again` makes it anew", state.target))
}

/// What helps when somebody removed the binding of a target that is still there.
pub(super) fn lost_binding(records: &Records, state: &State) -> Option<String> {
    let target = &state.target;
    // Most are in a file of their name, which spares reading all.
    let usual = records.paths.bindings().join(format!("{target}.toml"));
    if state.is_removed() || usual.exists() || !matches!(records.bindings.of(target), Err(BindingError::Unknown { .. }))
    {
        return None;
    }
    Some(format!(
        "its binding is gone, and what was deployed is not: bring the binding back, or also `idunn down {target}` and \
         `idunn-provision remove {target}` after that"
    ))
}

/// Describes a deployment whose candidate crashed with the write lease, and how to resolve it.
pub(super) fn crash_with_lease(state: &State) -> Option<String> {
    let (target, id) = (&state.target, &state.deployment.as_ref().filter(|tx| tx.crashed_with_lease())?.id);
    Some(format!(
        "{id} exited after taking the write lease and is being retried (see `idunn logs {target}`); \
         `idunn expire {id} --accept-writes` abandons it, restores the previous release and lets queued deployments run"
    ))
}

/// Warns about a release whose processes can write state without the lease.
pub(super) fn unenforced_lease(records: &Records, target: &Name, release: &Digest) -> Option<String> {
    let plan = &records.built.get(target, release).ok()?.plan;
    (plan.recipe().needs_write_lease() && !plan.enforces_lease()).then(|| {
        format!("{target} can write without the lease: set `workload.enforce_lease = true` in its binding and deploy")
    })
}

/// Formats the last output of a candidate that exited or reported itself failed.
pub(super) fn last_output(records: &Records, target: &Name, tx: &Transaction) -> Option<String> {
    let Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) = &tx.outcome else {
        return None;
    };
    let sealed = tx.sealed.filter(|_| matches!(failure, Failure::Exited(_) | Failure::Unhealthy))?;
    let from_driver =
        records.built.get(target, &sealed.release).ok().and_then(|built| {
            records.drivers.workload(built.plan.binding()).ok()?.logs(&tx.instance, OUTPUT_BYTES).ok()
        });
    // The daemon saves the output before it removes the instance.
    let output = from_driver.filter(|output| !output.is_empty()).or_else(|| {
        let saved = fs::read(records.paths.last_words(target)).ok()?;
        Some(crate::exit_log::find(&String::from_utf8_lossy(&saved), &tx.instance)?.into())
    })?;
    let output = String::from_utf8_lossy(&output);
    let lines = output.lines().skip(output.lines().count().saturating_sub(OUTPUT_LINES));
    Some(lines.map(|line| format!("          | {}\n", crate::stops::plain(line))).collect())
}
