//! The daemon's thread that watches running services. It opens and closes incidents according to the reports of their
//! supervisors, and starts `backup.command` for new backups.

use super::backup_command::BackupCommand;
use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::recipe::SupervisedProgram;
use crate::store::failures::{Cause, FailureRecord};
use crate::util::text::sanitize;
use crate::workload::supervisor::report::{Report, ResponseCounts, describe_job, describe_worker};
use idunn_promotion::TargetState;
use idunn_runtime::{Name, unix_millis};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of passes in each `serve --look-again-seconds`.
const PASSES_PER_RESYNC: u32 = 6;
/// Fewer server errors than this open no incident, whatever their share.
const MIN_SERVER_ERRORS: usize = 3;
/// The number of consecutive responses without a server error that show a recovery.
const RECOVERY_RESPONSES: usize = 20;
/// An incident for server errors stays open at least this long, so that intermittent errors notify rarely.
const MIN_INCIDENT_DURATION: Duration = Duration::from_secs(600);

/// A change to a target's incidents.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Open(Cause, String),
    Close(Cause),
}

/// Runs until the daemon exits.
pub(super) fn run(daemon: &Arc<Daemon>) {
    let mut backup_commands = BTreeMap::new();
    let mut last_errors = Vec::new();
    loop {
        let errors =
            check_all(daemon, &mut backup_commands).unwrap_or_else(|error| vec![runtime::error_chain(&*error)]);
        if errors != last_errors {
            errors.iter().for_each(|error| tracing::warn!("cannot monitor services: {error}"));
            last_errors = errors;
        }
        daemon.monitor_signal.wait(&[], daemon.options.resync_interval / PASSES_PER_RESYNC);
    }
}

/// Checks every service, and returns the errors that affect only one.
fn check_all(
    daemon: &Arc<Daemon>,
    backup_commands: &mut BTreeMap<Name, BackupCommand>,
) -> Result<Vec<String>, BoxError> {
    let open = daemon.incidents.open_failures()?;
    let mut errors = Vec::new();
    for state in daemon.state_store.targets()?.records.values() {
        let Some(current) = state.current else { continue };
        let mut check = || -> Result<(), BoxError> {
            let built = daemon.release_store.get(&state.target, &current.release.id)?;
            let checked = check_program(daemon, state, &built, &open);
            backup_commands.entry(state.target.clone()).or_default().tick(daemon, &built)?;
            checked
        };
        if let Err(error) = check() {
            errors.push(format!("{}: {}", state.target, runtime::error_chain(&*error)));
        }
    }
    Ok(errors)
}

fn check_program(
    daemon: &Daemon,
    state: &TargetState,
    built: &BuiltRelease,
    open: &[FailureRecord],
) -> Result<(), BoxError> {
    let target = &state.target;
    let settled_instance = |state: &TargetState| {
        if state.controlling_transaction().is_some() {
            return None;
        }
        state.serving().map(|current| current.backend.instance)
    };
    let Some((program, instance)) = built.plan.recipe().program.as_ref().zip(settled_instance(state)) else {
        return Ok(());
    };
    // Without a report nothing is known. The target's own thread notices a supervisor that has exited or hangs.
    let Ok(report) = daemon.drivers.report(built, &instance) else { return Ok(()) };
    if daemon.state_store.target(target)?.as_ref().and_then(settled_instance) != Some(instance) {
        return Ok(());
    }
    let open_for = |cause: &Cause| {
        let record = open.iter().find(|record| record.target == *target && record.incident.cause == *cause)?;
        Some(Duration::from_millis(unix_millis().saturating_sub(record.incident.opened.unix_millis)))
    };
    let mut changes = task_changes(target, program, &report, open_for);
    for (cause, counts) in [(Cause::Reads, report.reads), (Cause::Writes, report.writes)] {
        let age = open_for(&cause);
        if age.is_some() || counts.server_errors > 0 {
            changes.extend(response_change(target, cause, counts, built.plan.recipe().server_error_percent(), age));
        }
    }
    changes.into_iter().try_for_each(|change| match change {
        Change::Open(cause, text) => daemon.open_incident(target, cause, text),
        Change::Close(resolved) => daemon.close_incidents(target, |cause| *cause == resolved),
    })
}

/// Opens an incident for a job whose last run failed, and closes that of a job or worker that works again. A worker that
/// exits is restarted, and opens none. `open_for` returns the age of an open incident.
fn task_changes(
    target: &Name,
    program: &SupervisedProgram,
    report: &Report,
    open_for: impl Fn(&Cause) -> Option<Duration>,
) -> Vec<Change> {
    let jobs = program.jobs.keys().map(|name| (describe_job(name), true));
    let workers = program.workers.keys().map(|name| (describe_worker(name), false));
    let change = |(task, is_job): (String, bool)| {
        let cause = Cause::Task(task.clone());
        match (report.task_results.get(&task)?, open_for(&cause)) {
            (Ok(()), Some(_)) => Some(Change::Close(cause)),
            (Err(failure), None) if is_job => Some(Change::Open(
                cause,
                format!("in {target}, {task} {}; see `idunn logs {target}`", sanitize(failure)),
            )),
            _ => None,
        }
    };
    jobs.chain(workers).filter_map(change).collect()
}

/// Decides on the incident for one class of responses. `age` is that of the open incident, if there is one. It closes only
/// after successful responses, never because requests have ceased.
fn response_change(
    target: &Name,
    cause: Cause,
    counts: ResponseCounts,
    threshold_percent: u32,
    age: Option<Duration>,
) -> Option<Change> {
    let ResponseCounts { total, server_errors, since_last_error } = counts;
    let has_recovered = since_last_error >= RECOVERY_RESPONSES;
    if let Some(age) = age {
        return (has_recovered && age >= MIN_INCIDENT_DURATION).then_some(Change::Close(cause));
    }
    let exceeds_threshold = server_errors.saturating_mul(100) >= total.saturating_mul(threshold_percent as usize);
    if threshold_percent == 0 || server_errors < MIN_SERVER_ERRORS || !exceeds_threshold || has_recovered {
        return None;
    }
    let requests = if cause == Cause::Reads { "GET and HEAD requests" } else { "write requests, such as POST," };
    let text = format!(
        "{target} answered {server_errors} of its last {total} {requests} with a server error; see `idunn logs {target}`"
    );
    Some(Change::Open(cause, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_open_an_incident_and_only_successes_close_it() {
        let target: Name = "shop".parse().unwrap();
        for (total, server_errors, since_last_error, percent, age_seconds, expected) in [
            (2, 2, 0, 5, None, "none"),
            (3, 3, 0, 5, None, "open"),
            (3, 3, 0, 0, None, "none"),
            (3, 3, 0, 100, None, "open"),
            (200, 9, 0, 5, None, "none"),
            (200, 10, 19, 5, None, "open"),
            (200, 100, 20, 5, None, "none"),
            (200, 100, 20, 5, Some(599), "none"),
            (200, 100, 20, 5, Some(600), "close"),
            (200, 1, 19, 5, Some(600), "none"),
            // A backup has restarted the process, which has had no request since.
            (0, 0, 0, 5, Some(86_400), "none"),
        ] {
            let counts = ResponseCounts { total, server_errors, since_last_error };
            let actual =
                match response_change(&target, Cause::Writes, counts, percent, age_seconds.map(Duration::from_secs)) {
                    Some(Change::Open(..)) => "open",
                    Some(Change::Close(_)) => "close",
                    None => "none",
                };
            assert_eq!(actual, expected, "{counts:?}, {percent}%, {age_seconds:?}");
        }
    }
}
