//! `idunn status` and `idunn incidents`.
//!
//! The status of a target (a service or static site) combines its stored `TargetState`, the daemon's `LiveStatus`, and
//! the results of readiness probes. A transaction is a deployment or restart, and a binding is the operator's
//! configuration file. The output calls the current release "admitted".

use super::changes::{UnappliedChange, unapplied_changes};
use super::{CommandError, Context, EXIT_FAILURE, Result, diagnostics, follow, format_age, parse_name, print};
use crate::config::document::text::Revision;
use crate::daemon::{LiveStatus, now};
use crate::fleet::hosts::Hosts;
use crate::odin::{self, InstanceStatus, Prober, Registry};
use crate::store::StoreError;
use crate::store::changes::Changes;
use crate::store::failures::FailureRecord;
use cultcache::File;
use idunn_promotion::{ReleaseSpec, TargetState};
use idunn_runtime::{Issuer, Name, unix_millis};
use runtime::{BackoffOptions, retry_blocking};
use serde::Serialize;
use std::fmt::Write as _;
use std::time::Duration;

/// The number of past transactions in a target's details.
const MAX_HISTORY_ENTRIES: usize = 5;

/// The time that the daemon gets to publish a lease that it has granted.
const LEASE_PUBLICATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The status of one target, as in the JSON output.
#[derive(Serialize)]
struct TargetStatus<'a> {
    target: &'a str,
    /// The deployed commit.
    commit: Option<String>,
    /// The commits that were rolled back and not deployed since, oldest first.
    rolled_back: Vec<Revision>,
    #[serde(flatten)]
    live: LiveStatus,
    /// The reason that the current release is not serving, if this was checked.
    #[serde(rename = "absent")]
    unavailable_reason: Option<String>,
    /// A suggested fix, if the target's binding is missing.
    #[serde(rename = "unbound")]
    missing_binding: Option<String>,
    /// The open incidents that `state` does not list.
    failures: Vec<&'a str>,
    /// The configuration that differs from the admitted one.
    changes: Vec<UnappliedChange>,
    state: &'a TargetState,
}

/// The top level of the JSON output.
#[derive(Serialize)]
struct HostStatus<'a> {
    #[serde(rename = "served")]
    daemon_running: bool,
    /// The error if the state directory is not writable, which blocks the daemon.
    #[serde(rename = "no_room")]
    disk_error: Option<String>,
    targets: Vec<TargetStatus<'a>>,
    /// The errors of target records that cannot be decoded.
    unreadable: Vec<String>,
    /// The probe result of each process. Present for a single target, or if `--incarnations` asks for all processes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "incarnations")]
    instance_statuses: Option<Vec<InstanceStatus>>,
}

pub(super) fn print_status(ctx: &Context, target: Option<&str>, show_instances: bool, as_json: bool) -> Result<u8> {
    let selected = target.map(parse_name).transpose()?;
    let listing = ctx.state_store.targets()?;
    let is_selected =
        |state: &&TargetState| selected.as_ref().map_or(!state.is_removed(), |selected| state.target == *selected);
    let states: Vec<&TargetState> = listing.records.values().filter(is_selected).collect();
    let unreadable: Vec<String> = listing.unreadable.iter().map(|item| runtime::error_chain(item)).collect();
    let daemon_running = ctx.daemon_is_running();
    // The check writes a file, so its failure for another user says nothing about the daemon.
    let disk_error = if super::delegate::is_other_user(ctx) {
        None
    } else {
        ctx.paths.check_free_space().err().map(|error| error.to_string())
    };
    if let Some(selected) = selected.as_ref().filter(|_| states.is_empty()) {
        ctx.bindings.of(selected)?;
        return Err(CommandError::Other(format!("{selected} has never been deployed: run `idunn up {selected}`")));
    }
    let instance_statuses = (show_instances || selected.is_some()).then(|| {
        check_readiness(ctx, listing.records.values(), selected.as_ref()).unwrap_or_else(|error| {
            eprintln!("note: cannot determine readiness: {}", runtime::error_chain(&error));
            Vec::new()
        })
    });
    // A working daemon reports missing processes itself, so the table normally skips this check.
    let should_probe = selected.is_some() || !daemon_running || disk_error.is_some();
    let failures = ctx.incidents.open_failures().unwrap_or_else(|error| {
        eprintln!("note: failures of backups, jobs and requests are unknown: {}", runtime::error_chain(&error));
        Vec::new()
    });
    let targets: Vec<TargetStatus<'_>> =
        states.iter().map(|state| target_status(ctx, state, &failures, should_probe)).collect();
    if as_json {
        let host_status = HostStatus { daemon_running, disk_error, targets, unreadable, instance_statuses };
        print(&(serde_json::to_string_pretty(&host_status).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    let mut text = String::new();
    if target.is_some() {
        targets.into_iter().try_for_each(|status| write_details(ctx, status, &mut text))?;
    } else {
        write_table(targets, &mut text)?;
    }
    if let Some(statuses) = instance_statuses.filter(|statuses| show_instances || !statuses.is_empty()) {
        // Append each process's readiness, formatted as text by the service discovery module (`odin`).
        text += &odin::catalogue(&statuses, false);
    }
    if show_instances {
        text += &Hosts::read(&ctx.paths.registry()).to_string();
    }
    for item in &unreadable {
        let _ = writeln!(text, "{item}; its target is not managed, see `idunn doctor`");
    }
    if let Some(reason) = disk_error {
        let _ = writeln!(text, "{reason}. Services keep running, but restarts and deployments are blocked.");
    }
    if !daemon_running {
        text += "No daemon is running: services keep running, but are not restarted. Start `idunn serve`.\n";
    }
    print(&text)?;
    Ok(if unreadable.is_empty() { 0 } else { EXIT_FAILURE })
}

/// Probes the instances (processes) of one target, or of all targets.
///
/// The daemon publishes a lease after it has stored the target's state, so `up` can return in between. A lease that
/// differs from the published one is therefore checked again for [`LEASE_PUBLICATION_TIMEOUT`].
pub(super) fn check_readiness<'a>(
    ctx: &Context,
    states: impl Iterator<Item = &'a TargetState> + Clone,
    target: Option<&Name>,
) -> Result<Vec<InstanceStatus>> {
    let attempt = || match probe_instances(ctx, states.clone(), target) {
        Ok(statuses) if statuses.iter().any(InstanceStatus::has_unpublished_lease) => Err(statuses),
        result => Ok(result),
    };
    let interval = BackoffOptions::constant(Duration::from_millis(200));
    retry_blocking(interval, attempt, |_, attempts| attempts.elapsed < LEASE_PUBLICATION_TIMEOUT).unwrap_or_else(Ok)
}

fn probe_instances<'a>(
    ctx: &Context,
    states: impl Iterator<Item = &'a TargetState>,
    target: Option<&Name>,
) -> Result<Vec<InstanceStatus>> {
    let published = File::new(ctx.paths.registry(), cultcache::Options::default()).read();
    let published = published.map_err(StoreError::from)?;
    // The daemon publishes its key and the expected processes in this file, which is empty until it has run.
    let Some(Issuer { public_key }) = published.get(Issuer::KEY).map_err(StoreError::from)? else {
        return Ok(Vec::new());
    };
    let registry = Registry::read(&published, states, &ctx.release_store, &ctx.drivers, public_key);
    Ok(registry.check_readiness(&Prober::default(), target))
}

fn target_status<'a>(
    ctx: &Context,
    state: &'a TargetState,
    failures: &'a [FailureRecord],
    should_probe: bool,
) -> TargetStatus<'a> {
    let live = LiveStatus::of(&ctx.paths.live(&state.target), state);
    let unavailable_reason = (should_probe || !live.observation_errors.is_empty())
        .then(|| diagnostics::unavailable_reason(ctx, state))
        .flatten();
    let (commit, missing_binding) = (deployed_commit(ctx, state), diagnostics::missing_binding_advice(ctx, state));
    let failures =
        failures.iter().filter(|record| record.target == state.target).map(|record| record.text.as_str()).collect();
    let changes = unapplied_changes(ctx, state);
    TargetStatus {
        target: state.target.as_str(),
        commit,
        rolled_back: Changes::of(&ctx.paths, &state.target).rolled_back_commits(),
        live,
        unavailable_reason,
        missing_binding,
        failures,
        changes,
        state,
    }
}

/// Returns the current release of a service or site, and the time at which it was deployed or taken down.
fn deployed_release(state: &TargetState) -> Option<(ReleaseSpec, u64)> {
    let since =
        |current: idunn_promotion::DeployedInstance| state.down_since.unwrap_or(current.serving_since).unix_millis;
    let service = state.current.map(|current| (current.release, since(current)));
    service.or(state.site.map(|site| (site.current, site.since.unix_millis)))
}

/// The deployed commit.
fn deployed_commit(ctx: &Context, state: &TargetState) -> Option<String> {
    let (release, _) = deployed_release(state)?;
    ctx.release_store.summary(&state.target, &release.id).ok().map(|summary| summary.revision.to_string())
}

fn write_table(targets: Vec<TargetStatus<'_>>, text: &mut String) -> Result<()> {
    if targets.is_empty() {
        *text += "No targets are deployed. Add a binding and run `idunn up TARGET`.\n";
        return Ok(());
    }
    let current_time = now()?;
    let rows: Vec<[String; 5]> = targets
        .into_iter()
        .map(|status| {
            let (target, state) = (status.target.to_owned(), state_label(&status).to_owned());
            let since = deployed_release(status.state)
                .map(|(_, since)| format_age(current_time.unix_millis.saturating_sub(since)));
            let commit = status.commit.as_ref().map(|revision| revision.chars().take(10).collect());
            let dash = || "-".to_owned();
            [target, state, commit.unwrap_or_else(dash), since.unwrap_or_else(dash), describe_activity(&status)]
        })
        .collect();
    let headers = ["TARGET", "STATE", "COMMIT", "SINCE", "NOW"];
    let width =
        |column: usize| rows.iter().map(|row| row[column].len()).chain([headers[column].len()]).max().unwrap_or(0);
    let widths: Vec<usize> = (0..4).map(width).collect();
    for row in std::iter::once(&headers.map(str::to_owned)).chain(&rows) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, "{cell:width$}  ");
        }
        let _ = writeln!(text, "{}", (line + &row[4]).trim_end());
    }
    Ok(())
}

/// Returns the value of the `NOW` column: the target's problems, its work in progress, the first cause of delay, and
/// its unapplied changes.
fn describe_activity(status: &TargetStatus<'_>) -> String {
    let mut notes = Vec::new();
    notes.extend(status.unavailable_reason.clone());
    notes.extend(status.missing_binding.clone());
    notes.extend(status.failures.iter().map(ToString::to_string));
    notes.extend(diagnostics::crash_with_lease_advice(status.state));

    let mut activity = follow::summary(status.state);
    let first_wait = status.live.waiting.first().map(|waiting| waiting.description.as_str());
    let first_error = status.live.observation_errors.first().map(String::as_str);
    if let Some(blocker) = first_wait.or(first_error) {
        if !activity.is_empty() {
            activity += ": ";
        }
        activity += blocker;
    }
    if !activity.is_empty() {
        notes.push(activity);
    }
    notes.extend(status.changes.iter().map(|change| change.text.clone()));
    notes.join("; ")
}

/// Returns the value of the `STATE` column.
fn state_label(status: &TargetStatus<'_>) -> &'static str {
    let state = status.state;
    if !state.incidents.is_empty() || !status.failures.is_empty() {
        "incident"
    } else if state.is_down() {
        if state.current.is_some() { "down" } else { "removed" }
    } else if state.restart.is_some() {
        "restarting"
    } else if status.unavailable_reason.is_some() {
        "gone"
    } else if state.current.is_some() {
        "serving"
    } else if state.site.is_some() {
        "shown" // A published static site.
    } else {
        "new"
    }
}

fn write_details(ctx: &Context, status: TargetStatus<'_>, text: &mut String) -> Result<()> {
    let (state, state_label) = (status.state, state_label(&status));
    let current_time = now()?;
    let age_of = |unix_ms: u64| format_age(current_time.unix_millis.saturating_sub(unix_ms));
    let mut write_field = |name: &str, value: String| _ = writeln!(text, "{name:<12}{value}");
    write_field("target", state.target.to_string());
    write_field("state", state_label.to_owned());
    status
        .unavailable_reason
        .into_iter()
        .chain(status.missing_binding)
        .chain(status.failures.iter().map(ToString::to_string))
        .chain(diagnostics::crash_with_lease_advice(state))
        .for_each(|problem| write_field("problem", problem));
    if let Some((release, unix_ms)) = deployed_release(state) {
        write_field("commit", status.commit.unwrap_or_else(|| "unknown".to_owned()));
        write_field("release", format!("{}, for {}", release.id, age_of(unix_ms)));
    }
    for change in status.changes {
        write_field("change", change.text);
    }
    if let Some(current) = state.current {
        write_field("process", current.backend.instance.to_string());
    }
    if let Some(backup) = diagnostics::describe_newest_backup(ctx, state) {
        write_field("backup", backup);
    }
    // The one process that may write the service's data, and the sequence number of that permission.
    if let Some(grant) = state.lease.grant() {
        write_field("writes", format!("{} (lease {})", grant.instance, grant.epoch));
    }
    for tx in state.transactions() {
        write_field(
            "in progress",
            format!("{} {}, for {}", tx.id, follow::describe_phase(tx.phase), age_of(tx.phase_started_at.unix_millis)),
        );
    }
    for request in &state.queue {
        write_field(
            "waiting",
            format!("{}, requested by {} {} ago", request.id, request.requested_by, age_of(request.at.unix_millis)),
        );
    }
    for waiting in &status.live.waiting {
        write_field("waits for", waiting.description.clone());
        if let Some(command) = &waiting.command {
            write_field("  try", command.clone());
        }
    }
    for error in &status.live.observation_errors {
        write_field("unknown", error.clone());
    }
    let history = ctx.history.list()?;
    for entry in history.iter().rev().filter(|entry| entry.target == state.target).take(MAX_HISTORY_ENTRIES) {
        let ended = age_of(entry.ended.unix_millis);
        let outcome = follow::describe_outcome(ctx, &entry.transaction);
        let outcome = outcome.lines().next().unwrap_or_default();
        let operation = follow::describe_operation(ctx, &state.target, &entry.transaction);
        write_field("history", format!("{operation} {} {outcome}, {ended} ago", entry.transaction.id));
    }
    Ok(())
}

pub(super) fn print_incidents(ctx: &Context, include_closed: bool, as_json: bool) -> Result<u8> {
    let mut records = ctx.incidents.entries()?;
    records.retain(|record| include_closed || record.closed_at().is_none());
    if as_json {
        print(&(serde_json::to_string_pretty(&records).map_err(std::io::Error::from)? + "\n"))?;
        return Ok(0);
    }
    if records.is_empty() {
        print("No open incidents.\n")?;
    }
    let age_of = |unix_ms: u64| format_age(unix_millis().saturating_sub(unix_ms));
    for record in &records {
        let closed = record.closed_at().map(|closed| format!(", closed {} ago", age_of(closed))).unwrap_or_default();
        print(&format!("{} ago{closed}: {}\n", age_of(record.opened_at()), record.text()))?;
    }
    Ok(0)
}
