//! Prints the progress of deployments until they finish.
//!
//! `idunn up` and similar commands poll the daemon's record of each deployment, a `Transaction`. A deployment starts a
//! new process (the candidate), revokes the old one's write access (fencing), and gives the candidate the write lease,
//! the exclusive right to write the service's data. The output calls a successful deployment "admitted".

use super::{Context, EXIT_FAILURE, EXIT_IN_PROGRESS, Result, changes, diagnostics, print};
use crate::daemon::{LiveStatus, Waiting};
use crate::release::instance::target_of;
use crate::state::restore_point::{Records, Request};
use idunn_promotion::{Failure, Operation, Outcome, Phase, TargetState, Transaction};
use idunn_runtime::Name;
use os_linux::termination::Termination;
use parking_lot::Mutex;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The status of a deployment, as far as the exit code is concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentResult {
    InProgress,
    Succeeded,
    Failed,
}

/// Moves the terminal's cursor to the start of the line and erases the line.
const ERASE_LINE: &str = "\r\x1b[2K";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The command stops waiting once a release has crashed this many times while holding the write lease.
const MAX_CRASHES: u32 = 2;

/// The conventional exit code after SIGINT.
const EXIT_INTERRUPTED: i32 = 130;

/// Waits shorter than this are not printed.
const MIN_REPORTED_WAIT: Duration = Duration::from_secs(1);

/// Prints progress until all deployments finish or `timeout` has passed since `started`. Returns the result of each.
pub(super) fn follow(
    ctx: &Context,
    ids: &[Name],
    started: Instant,
    timeout: Duration,
) -> Result<Vec<DeploymentResult>> {
    let is_terminal = std::io::stdout().is_terminal();
    let mut deployments: Vec<DeploymentProgress> = ids.iter().map(|id| DeploymentProgress::new(id.clone())).collect();
    loop {
        let mut status_line = String::new();
        for deployment in deployments.iter_mut().filter(|deployment| !deployment.is_finished()) {
            let output = deployment.poll(ctx, started)?;
            if !output.is_empty() {
                print(&format!("{}{output}", if is_terminal { ERASE_LINE } else { "" }))?;
            }
            status_line =
                format!("{:7.1}s  {} {}", started.elapsed().as_secs_f32(), deployment.id, deployment.status_text());
        }
        let timed_out = started.elapsed() >= timeout;
        if timed_out || deployments.iter().all(DeploymentProgress::is_finished) {
            if deployments.iter().any(|deployment| !deployment.is_finished()) {
                print("\ntimed out waiting; the deployment continues, see `idunn status`\n")?;
            }
            return Ok(deployments.iter().map(|deployment| deployment.result).collect());
        }
        if deployments.iter().all(|deployment| deployment.is_finished() || deployment.crash_count >= MAX_CRASHES) {
            print(
                "not waiting any longer; the service accepts no writes while the daemon keeps retrying, and `idunn status` shows it\n",
            )?;
            return Ok(deployments.iter().map(|deployment| deployment.result).collect());
        }
        if is_terminal {
            // Truncate the line, because a wrapped line cannot be erased.
            let width = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(80, |size| usize::from(size.ws_col));
            print(&format!("{ERASE_LINE}{}", status_line.chars().take(width.saturating_sub(1)).collect::<String>()))?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Handles Ctrl-C, which exits this command but does not cancel its deployments.
pub(super) struct InterruptHandler(Arc<Mutex<Pending>>);

/// The unfinished work to report on Ctrl-C.
#[derive(Default)]
struct Pending {
    submitted: Vec<Name>,
    /// Services and sites (targets) that have not been submitted yet.
    not_submitted: Vec<Name>,
}

impl InterruptHandler {
    /// Installs the handler. Must be called before any thread is spawned.
    pub(super) fn install() -> Result<Self> {
        let termination = Termination::catch()?;
        let shared = Arc::<Mutex<Pending>>::default();
        let pending = shared.clone();
        std::thread::spawn(move || {
            termination.wait();
            let Pending { submitted, not_submitted } = &*pending.lock();
            let mut message = String::new();
            for id in submitted {
                message += &format!("\n{id} continues: see `idunn status`, or cancel it with `idunn cancel {id}`");
            }
            for target in not_submitted {
                message += &format!("\n{target} was not queued: run the same command again to deploy it");
            }
            // `eprintln!` would panic if the reader of a pipe has exited, and the process would keep running.
            let _ = writeln!(std::io::stderr(), "{message}");
            std::process::exit(EXIT_INTERRUPTED);
        });
        Ok(Self(shared))
    }

    /// Records the submitted deployments and the targets that are still to be submitted.
    pub(super) fn set_pending(&self, ids: &[Name], not_submitted: Vec<Name>) {
        *self.0.lock() = Pending { submitted: ids.to_vec(), not_submitted };
    }
}

/// Converts the results of [`follow`] to an exit code.
pub(super) fn exit_code(results: &[DeploymentResult]) -> u8 {
    match results {
        _ if results.contains(&DeploymentResult::InProgress) => EXIT_IN_PROGRESS,
        _ if results.contains(&DeploymentResult::Failed) => EXIT_FAILURE,
        _ => 0,
    }
}

/// The last reported status of one deployment.
struct DeploymentProgress {
    id: Name,
    phase: &'static str,
    waiting: Vec<Waiting>,
    waiting_since: Instant,
    wait_reported: bool,
    commit_reported: bool,
    /// How often this deployment, or the one that it waits for, has crashed with the write lease.
    crash_count: u32,
    /// The warning that the release can write data without holding the lease. Saved early, because the daemon drops the
    /// configuration of a failed first release.
    lease_warning: Option<String>,
    result: DeploymentResult,
}

impl DeploymentProgress {
    fn new(id: Name) -> Self {
        Self {
            id,
            phase: "",
            waiting: Vec::new(),
            waiting_since: Instant::now(),
            wait_reported: true,
            commit_reported: false,
            crash_count: 0,
            lease_warning: None,
            result: DeploymentResult::InProgress,
        }
    }

    fn is_finished(&self) -> bool {
        self.result != DeploymentResult::InProgress
    }

    /// Records the result of a finished deployment and returns its description.
    fn finish(&mut self, ctx: &Context, target: &Name, deployment: &Transaction) -> String {
        let succeeded = matches!(deployment.outcome, Some(Outcome::Succeeded | Outcome::Unchanged));
        self.result = if succeeded { DeploymentResult::Succeeded } else { DeploymentResult::Failed };
        // If the lease is not enforced, even a process that never held it could have written data. A port is assigned
        // just before the process starts.
        let started_without_lease = deployment.port_index.is_some() && !deployment.may_have_written;
        let caveat = match self.lease_warning.take() {
            Some(warning) if !succeeded && started_without_lease => {
                format!("          the state may have changed, because {warning}\n")
            }
            _ => String::new(),
        };
        let details =
            diagnostics::last_output(ctx, target, deployment).or_else(|| rollback_commit(ctx, target, deployment));
        let mut warnings = diagnostics::interruption_warnings(ctx, target, deployment);
        warnings.extend(diagnostics::reclaimed_snapshots_warning(ctx, target, deployment));
        if !succeeded {
            warnings.extend(diagnostics::database_warning(ctx, target, deployment));
            warnings.extend(diagnostics::missing_snapshot_warning(ctx, target, deployment));
        } else if let Ok(Some(state)) = ctx.state_store.target(target) {
            warnings.extend(diagnostics::service_warnings(ctx, &state));
            warnings.extend(diagnostics::certificate_warning(ctx, &state));
            warnings.extend(super::declarations::warnings(ctx, &state));
        }
        let warnings: String = warnings.iter().map(|warning| format!("          warning: {warning}\n")).collect();
        format!("{}\n{caveat}{}{warnings}", describe_outcome(ctx, deployment), details.unwrap_or_default())
    }

    fn status_text(&self) -> String {
        let reasons: Vec<&str> = self.waiting.iter().map(|waiting| waiting.description.as_str()).collect();
        if reasons.is_empty() { self.phase.to_owned() } else { format!("{}: {}", self.phase, reasons.join("; ")) }
    }

    /// Reads the current status and returns the new lines to print.
    fn poll(&mut self, ctx: &Context, started: Instant) -> Result<String> {
        let target = target_of(&self.id).unwrap_or_else(|| self.id.clone());
        let state = ctx.state_store.target(&target)?;
        let elapsed_secs = started.elapsed().as_secs_f32();
        let active = state.as_ref().and_then(|state| state.transactions().find(|deployment| deployment.id == self.id));
        // A request moves from the queue to the target's state, and from there to the history.
        let finished = match active {
            Some(deployment) if deployment.phase == Phase::Complete => Some(deployment.clone()),
            Some(_) => None,
            None if state.as_ref().is_some_and(|state| state.queue.iter().any(|request| request.id == self.id)) => None,
            None => match ctx.history.list()?.into_iter().find(|entry| entry.transaction.id == self.id) {
                Some(entry) => Some(entry.transaction),
                None => {
                    self.result = DeploymentResult::Failed;
                    return Ok(format!("{elapsed_secs:7.1}s  {} was cancelled before it started\n", self.id));
                }
            },
        };
        if self.lease_warning.is_none()
            && let Some(release) = active.or(finished.as_ref()).and_then(|deployment| deployment.release)
        {
            self.lease_warning = diagnostics::unenforced_lease_warning(ctx, &target, &release.id);
        }
        let mut output = String::new();
        if !self.commit_reported
            && let Some(deployment) = active.or(finished.as_ref())
            && let Some(text) = changes::describe_commit(ctx, &target, deployment)
        {
            self.commit_reported = true;
            output = format!("{elapsed_secs:7.1}s  {} {text}", self.id);
        }
        if let Some(deployment) = finished {
            let report = self.finish(ctx, &target, &deployment);
            return Ok(format!("{output}{elapsed_secs:7.1}s  {} {report}", self.id));
        }
        let phase = active.map_or("is queued", |deployment| describe_phase(deployment.phase));
        let crashed = state
            .as_ref()
            .and_then(|state| state.deployment.as_ref())
            .filter(|deployment| deployment.crashed_with_lease());
        if let Some(advice) =
            state.as_ref().and_then(diagnostics::crash_with_lease_advice).filter(|_| self.crash_count == 0)
        {
            output += &format!("{elapsed_secs:7.1}s  {advice}\n");
            let warning =
                crashed.and_then(|deployment| diagnostics::missing_snapshot_warning(ctx, &target, deployment));
            output.extend(warning.map(|warning| format!("          warning: {warning}\n")));
        }
        self.crash_count = crashed.map_or(0, |deployment| deployment.attempt - 1);
        let waiting = state.map(|state| LiveStatus::of(&ctx.paths.live(&target), &state).waiting).unwrap_or_default();

        if phase != self.phase {
            self.phase = phase;
            output += &format!("{elapsed_secs:7.1}s  {} {phase}\n", self.id);
        }
        if waiting != self.waiting {
            self.waiting = waiting;
            self.waiting_since = Instant::now();
            self.wait_reported = false;
        } else if !self.wait_reported && self.waiting_since.elapsed() >= MIN_REPORTED_WAIT {
            self.wait_reported = true;
            for Waiting { description, command } in &self.waiting {
                let help = command.as_ref().map(|command| format!("  (try: {command})")).unwrap_or_default();
                output += &format!("{elapsed_secs:7.1}s  {} {phase}: {description}{help}\n", self.id);
            }
        }
        Ok(output)
    }
}

/// Names the commit that a successful rollback restored.
fn rollback_commit(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    let release = deployment
        .release
        .filter(|_| deployment.kind == Operation::Rollback && deployment.outcome == Some(Outcome::Succeeded))?;
    Some(format!(
        "          rolled back to commit {}\n",
        ctx.release_store.get(target, &release.id).ok()?.commit.revision
    ))
}

/// Names the operation that a transaction performs.
pub(super) fn describe_operation(ctx: &Context, target: &Name, tx: &Transaction) -> &'static str {
    let records = Records::of(&ctx.paths, target);
    match (diagnostics::find_request(&records, &tx.id), tx.kind) {
        // A candidate gets the lease only once the backup is complete.
        (Some(Request::Backup), _) if tx.may_have_written && tx.outcome != Some(Outcome::Succeeded) => {
            "restart after backup"
        }
        (Some(Request::Backup), _) => "backup",
        (Some(Request::Restore(_)), _) => "restore",
        (None, Operation::Deploy) => "deployment",
        (None, Operation::Redeploy) => "redeployment",
        (None, Operation::Rollback) => "rollback",
        (None, Operation::Restart) => "recovery",
        (None, Operation::Down) => "shutdown",
        (None, Operation::Remove) => "removal",
    }
}

/// Describes a phase. The text follows the deployment's ID.
pub(super) fn describe_phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Preparing => "is building",
        Phase::Starting => "is starting",
        Phase::Warming => "is warming up",
        Phase::Fencing => "is fencing the old writer",
        Phase::Leasing => "is acquiring the write lease",
        Phase::AwaitingReady => "is waiting for readiness",
        Phase::Routing => "is switching the route",
        Phase::Committing => "is being verified",
        Phase::Draining => "is draining connections",
        Phase::Stopping => "is stopping",
        Phase::Removing => "is being removed",
        Phase::Aborting => "is aborting",
        Phase::Complete => "is complete",
    }
}

/// Describes the outcome of a deployment. The text follows its ID.
pub(super) fn describe_outcome(ctx: &Context, deployment: &Transaction) -> String {
    let was_undone = |target| Records::of(&ctx.paths, &target).was_undone(&deployment.id);
    let was_database_undone = |target| Records::of(&ctx.paths, &target).was_database_undone(&deployment.id);
    let description = match (deployment.kind, deployment.took_over_at) {
        (Operation::Down, _) => "`idunn status` shows whether the service is still running",
        (Operation::Remove, _) => "the removal may be partial",
        (_, None) => "the running release was not changed",
        _ if target_of(&deployment.id).is_some_and(was_undone) => {
            if target_of(&deployment.id).is_some_and(was_database_undone) {
                "the candidate served no request, and the state and the database were restored from their snapshot"
            } else {
                "the candidate served no request, and the state was restored from its snapshot"
            }
        }
        _ if deployment.may_have_written => "the candidate held the write lease, and its writes were not undone",
        _ => "the previous state was restored",
    };
    match &deployment.outcome {
        Some(Outcome::Succeeded) if deployment.kind == Operation::Down => "is complete: the service is down".to_owned(),
        Some(Outcome::Succeeded) if deployment.kind == Operation::Remove => {
            "is complete: the target is removed".to_owned()
        }
        Some(Outcome::Succeeded) => "is admitted".to_owned(),
        Some(Outcome::Unchanged) if deployment.kind == Operation::Down => {
            "changed nothing: the service was already down".to_owned()
        }
        Some(Outcome::Unchanged) => {
            "changed nothing: the release is up to date (`--again` forces a deployment)".to_owned()
        }
        Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) => {
            format!("failed: {failure}\n          {description}{}", log_hint(deployment, failure))
        }
        None => "is in progress".to_owned(),
    }
}

/// Suggests the log that explains a failure.
fn log_hint(deployment: &Transaction, failure: &Failure) -> String {
    let target = target_of(&deployment.id).map(|target| target.to_string()).unwrap_or_default();
    match failure {
        Failure::Build(_) | Failure::Migration(_) => format!("; see `idunn logs {target} --build`"),
        // `Unproven` is a timeout during which the new process failed its checks.
        Failure::Exited(_) | Failure::Unhealthy | Failure::Deadline(_) | Failure::Unproven(..) => {
            format!("; see `idunn logs {target}`")
        }
        _ => String::new(),
    }
}

/// Summarizes a target's deployments and restarts for the status table.
pub(super) fn summary(state: &TargetState) -> String {
    let mut parts: Vec<String> = state
        .transactions()
        .map(|deployment| {
            format!(
                "{} {}",
                deployment.id,
                if deployment.phase == Phase::Complete { "is draining" } else { describe_phase(deployment.phase) }
            )
        })
        .collect();
    if !state.queue.is_empty() {
        parts.push(format!("{} waiting", state.queue.len()));
    }
    parts.join(", ")
}
