//! `idunn doctor`: diagnoses problems on this host and suggests fixes.
//!
//! It checks the host, the stored `TargetState` of each target (a service or site), and each binding (the operator's
//! configuration file for a target). It also reports engaged brakes, the switches that pause deployments or restarts.

use super::arguments::DriverOptions;
use super::{CommandError, Context, EXIT_FAILURE, Result, changes, diagnostics, print, status};
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::daemon::{Drivers, LiveStatus, Waiting, now};
use crate::fleet::config::Config;
use crate::fleet::hosts::Hosts;
use crate::odin::{InstanceStatus, client};
use crate::provision;
use crate::store::IncidentRecord;
use crate::store::brakes;
use crate::store::failures::{Cause, FailureRecord};
use crate::system::accounts;
use idunn_promotion::TargetState;
use serde::Serialize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// A service that has restarted more than once within this time is reported.
const RESTART_WINDOW: Duration = Duration::from_secs(3600);

#[derive(Debug, Serialize)]
struct Finding {
    /// True for an error, false for a warning.
    #[serde(rename = "serious")]
    is_error: bool,
    /// The subject: the host, or a target.
    #[serde(rename = "about")]
    subject: String,
    /// The description and a suggested fix.
    problem: String,
}

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    /// Adds an error about one target.
    fn add_target_error(&mut self, state: &TargetState, problem: String) {
        self.0.push(Finding { is_error: true, subject: state.target.to_string(), problem });
    }

    fn add_error(&mut self, subject: &str, problem: impl Into<String>) {
        self.add(true, subject, problem);
    }

    fn add_warning(&mut self, subject: &str, problem: impl Into<String>) {
        self.add(false, subject, problem);
    }

    /// Adds a finding unless it is a duplicate. Several targets can have the same problem.
    fn add(&mut self, is_error: bool, subject: &str, problem: impl Into<String>) {
        let (subject, problem) = (subject.to_owned(), problem.into());
        if !self.0.iter().any(|existing| existing.problem == problem) {
            self.0.push(Finding { is_error, subject, problem });
        }
    }
}

pub(super) fn doctor(ctx: &Context, options: &DriverOptions, as_json: bool) -> Result<u8> {
    check_owner(&ctx.paths.state)?;
    let mut findings = Findings::default();
    check_host(ctx, &mut findings);
    check_targets(ctx, &mut findings);
    check_fleet(ctx, &mut findings);
    if let Err(problem) = check_odin(ctx) {
        findings.add_error("host", problem);
    }
    match options.drivers(ctx.paths.clone()) {
        Err(problem) => findings.add_error("host", problem),
        Ok(drivers) => match ctx.bindings.all() {
            Err(error) => findings.add_error("bindings", runtime::error_chain(&error)),
            Ok(loaded) => {
                loaded.problems.iter().for_each(|problem| findings.add_error("bindings", problem.to_string()));
                if loaded.bindings.is_empty() && loaded.problems.is_empty() {
                    let directory = ctx.paths.bindings();
                    findings.add_warning(
                        "bindings",
                        format!("{} has no binding yet, so nothing can be deployed", directory.display()),
                    );
                }
                loaded.bindings.iter().for_each(|binding| check_binding(binding, &drivers, &mut findings));
            }
        },
    }
    let has_errors = findings.0.iter().any(|finding| finding.is_error);
    if as_json {
        print(&(serde_json::to_string_pretty(&findings.0).map_err(std::io::Error::from)? + "\n"))?;
    } else {
        for Finding { is_error, subject, problem } in &findings.0 {
            print(&format!("{} {subject}: {problem}\n", if *is_error { "wrong  " } else { "notice " }))?;
        }
        if findings.0.is_empty() {
            print("No problems found.\n")?;
        }
    }
    Ok(if has_errors { EXIT_FAILURE } else { 0 })
}

/// Rejects users who cannot read the state directory.
pub(super) fn check_owner(state_dir: &Path) -> Result<()> {
    let (current_uid, owner) = (rustix::process::geteuid(), state_dir.metadata().map(|metadata| metadata.uid()));
    match owner {
        Ok(owner) if !current_uid.is_root() && owner != current_uid.as_raw() => {
            let owner = accounts::login(owner);
            Err(CommandError::Other(format!("Idunn's state belongs to {owner}: run this command as that user")))
        }
        _ => Ok(()),
    }
}

fn check_host(ctx: &Context, findings: &mut Findings) {
    if !rustix::process::geteuid().is_root() {
        findings.add_warning("host", "not running as root: services are not isolated from the daemon's user");
    }
    if !ctx.daemon_is_running() {
        findings.add_error("host", "no daemon is running: start `idunn serve`");
    }
    if let Err(error) = ctx.paths.check_free_space() {
        findings.add_error("host", format!("{error}; restarts and deployments are blocked"));
    }
    for program in ["git", "curl"] {
        if !is_installed(program) {
            findings.add_error("host", format!("{program} is missing: `apt-get install {program}`"));
        }
    }
}

/// Checks that Odin, the discovery service, responds, if this host runs one.
fn check_odin(ctx: &Context) -> std::result::Result<(), String> {
    let Some(odin) = client::configured_target(&ctx.paths)? else { return Ok(()) };
    // Ask Odin for a report on itself.
    let report = client::Client::default().report(&ctx.paths, &ctx.state_store, &odin, &odin);
    report.map(drop).map_err(|client::Outage { cause, command }| {
        format!("{cause}; deployments wait: run `{command}`, or remove {}", ctx.paths.odin().display())
    })
}

/// Checks that each followed host responds, follows this one, and runs no second writer.
fn check_fleet(ctx: &Context, findings: &mut Findings) {
    // Without a key, no daemon has run.
    let Ok(key) = idunn_runtime::SigningKey::open(&ctx.paths.identity(), idunn_runtime::Role::Idunn) else { return };
    let config = match Config::read(&ctx.paths, key.id()) {
        Ok(config) => config,
        Err(problem) => return findings.add_error("fleet", problem),
    };
    let hosts = Hosts::read(&ctx.paths.registry());
    // A stopped daemon's error may be about an earlier version of the file.
    if let Some(problem) = hosts.error
        && ctx.daemon_is_running()
    {
        findings.add_error("fleet", problem);
    }
    for (name, host) in &hosts.by_name {
        let status = match host.fresh_response(name) {
            Ok(response) => &response.status,
            Err(problem) => {
                findings.add_error("fleet", problem);
                continue;
            }
        };
        if !status.follows.contains(&key.id()) {
            let problem =
                format!("host {name} does not follow this host, so it can start a second writer: edit its fleet.toml");
            findings.add_warning("fleet", problem);
        }
        for target in status.claims.difference(&config.independent_targets) {
            let writes_here = matches!(ctx.state_store.target(target), Ok(Some(state)) if state.lease.holder.is_some());
            if writes_here && status.services.iter().any(|service| service.target == *target) {
                let problem =
                    format!("{target} also runs on host {name}: take one down, or add it to `independent_targets`");
                findings.add_error("fleet", problem);
            }
        }
    }
}

/// Checks every deployed target.
fn check_targets(ctx: &Context, findings: &mut Findings) {
    let listing = match ctx.state_store.targets() {
        Ok(listing) => listing,
        Err(error) => return findings.add_error("records", runtime::error_chain(&error)),
    };
    for error in &listing.unreadable {
        findings.add_error(
            "records",
            format!(
                "{}; its target is not managed: install the version of Idunn that wrote the record, or restore \
                 `control.cc.previous`",
                runtime::error_chain(error)
            ),
        );
    }
    let statuses = status::check_readiness(ctx, listing.records.values(), None).unwrap_or_else(|error| {
        findings.add_error("records", runtime::error_chain(&error));
        Vec::new()
    });
    let failures = ctx.incidents.open_failures().unwrap_or_else(|error| {
        findings.add_error("records", runtime::error_chain(&error));
        Vec::new()
    });
    for state in listing.records.values().filter(|state| !state.is_removed()) {
        check_failures(ctx, state, &failures, findings);
        check_target(ctx, state, &statuses, findings);
    }
}

/// Reports a target's incidents among `failures`, and a disk that is too full for its snapshots.
fn check_failures(ctx: &Context, state: &TargetState, failures: &[FailureRecord], findings: &mut Findings) {
    for record in failures.iter().filter(|record| record.target == state.target) {
        let concerns_backups = matches!(record.incident.cause, Cause::Backup | Cause::BackupCommand);
        let newest = concerns_backups.then(|| diagnostics::describe_newest_backup(ctx, state)).flatten();
        let suffix = newest.map(|newest| format!(". The newest backup is {newest}")).unwrap_or_default();
        findings.add_target_error(state, format!("{}{suffix}", record.text));
    }
    if let Some(warning) = diagnostics::snapshot_space_warning(ctx, state) {
        findings.add_warning(state.target.as_str(), warning);
    }
}

/// Reports a target's incidents, recent restarts, blocked work and readiness. `statuses` holds the results of probing
/// each process.
fn check_target(ctx: &Context, state: &TargetState, statuses: &[InstanceStatus], findings: &mut Findings) {
    let target = &state.target;
    for incident in &state.incidents {
        let (target, incident) = (target.clone(), incident.clone());
        findings.add_target_error(state, IncidentRecord::new(target, incident).text());
    }
    if let Some(advice) = diagnostics::crash_with_lease_advice(state) {
        findings.add_target_error(state, advice);
    }
    if let Some(notice) =
        state.serving().and_then(|current| diagnostics::unenforced_lease_warning(ctx, target, &current.release.id))
    {
        findings.add_warning(target.as_str(), notice);
    }
    if let Some(problem) = diagnostics::certificate_warning(ctx, state) {
        findings.add_target_error(state, problem);
    }
    for warning in diagnostics::service_warnings(ctx, state) {
        findings.add_warning(target.as_str(), warning);
    }
    for change in changes::unapplied_changes(ctx, state) {
        findings.add_warning(target.as_str(), change.text);
    }
    for warning in super::declarations::warnings(ctx, state) {
        findings.add_warning(target.as_str(), format!("in {target}, {warning}"));
    }
    let restart_times = &state.restarts.recent_times;
    let recent_restarts =
        now().map_or(0, |now| restart_times.iter().filter(|time| now.since(time) < RESTART_WINDOW).count());
    if recent_restarts > 1 && state.incidents.is_empty() {
        let reason = format!("restarted {recent_restarts} times in the last hour; see `idunn logs {target}`");
        findings.add_target_error(state, reason);
    }
    let LiveStatus { waiting, observation_errors, .. } = LiveStatus::of(&ctx.paths.live(target), state);
    for Waiting { description, command } in waiting {
        if let Some(command) = command {
            findings.add_warning(target.as_str(), format!("{description}; try `{command}`"));
        }
    }
    let unavailable_reason = diagnostics::unavailable_reason(ctx, state);
    // Skip the readiness check during a deployment or restart that has taken over, because that reports its own
    // progress.
    let is_idle = unavailable_reason.is_none() && state.controlling_transaction().is_none();
    let problems =
        observation_errors.into_iter().chain(unavailable_reason).chain(diagnostics::missing_binding_advice(ctx, state));
    problems.for_each(|problem| findings.add_target_error(state, problem));
    for status in
        statuses.iter().filter(|status| is_idle && status.target == *target && status.is_current && !status.ready)
    {
        let reason: Vec<String> = status.failed_checks.iter().map(ToString::to_string).collect();
        findings.add_target_error(state, format!("the service is not ready: {}", reason.join("; ")));
    }
}

fn is_installed(program: &str) -> bool {
    which::which_in(program, Some("/usr/local/bin:/usr/bin:/bin"), "/").is_ok()
}

fn check_binding(binding: &Document<Binding>, drivers: &Drivers, findings: &mut Findings) {
    let subject = binding.target.as_str();
    for problem in provision::check_host(binding, drivers) {
        findings.add(problem.fatal, subject, problem.text);
    }
    for brake in brakes::deployment(binding).into_iter().filter(|brake| !brake.is_clear()) {
        findings.add_warning(subject, format!("{brake}; try `{}`", brake.clear_command));
    }
    // The lifecycle brake pauses automatic restarts.
    let brake = brakes::lifecycle(binding);
    if !brake.is_clear() {
        findings.add_warning(subject, format!("{brake}; try `{}`", brake.clear_command));
    }
}
