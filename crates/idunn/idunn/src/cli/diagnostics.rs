//! Diagnoses problems of a target (a service or static site) that its stored `TargetState` does not show. The CLI
//! checks these itself, because the daemon cannot report them if it is stopped or its disk is full.
//!
//! A transaction is a deployment or restart, and its candidate is the new process. The write lease lets one process at
//! a time write the service's data. Messages call the current release "admitted".

use super::{Context, format_age};
use crate::config::binding::SERVICE_KEY_ENV;
use crate::config::binding::SnapshotPolicy;
use crate::config::bindings::BindingError;
use crate::config::plan::Plan;
use crate::config::recipe::Recipe;
use crate::daemon::may_have_changed_database;
use crate::route::certificates::ManagedCertificate;
use crate::state::access::find_foreign_entry;
use crate::state::restore_point::{Records, Request};
use crate::state::snapshots::Snapshots;
use crate::util::text::sanitize;
use crate::workload::supervisor::{self, StateCopy, control};
use crate::workload::{DYNAMIC_USERS, Observed};
use idunn_promotion::{Failure, Operation, Outcome, TargetState, Transaction};
use idunn_runtime::{Digest, Name, unix_millis};
use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;

/// Limits on the output of a failed candidate that `idunn up` prints.
const MAX_OUTPUT_BYTES: usize = 16 << 10;
const MAX_OUTPUT_LINES: usize = 20;

/// Returns the reason that the current release is not serving. Returns `None` during a transaction, which
/// may have stopped the release on purpose.
pub(super) fn unavailable_reason(ctx: &Context, state: &TargetState) -> Option<String> {
    if state.controlling_transaction().is_some() {
        return None;
    }
    if let Some(current) = state.serving() {
        let built = ctx.release_store.get(&state.target, &current.release.id).ok()?;
        // A failed observation does not mean that the process has exited.
        let observed = ctx.drivers.workload(built.plan.binding()).ok()?.observe(&current.backend.instance).ok()?;
        let is_running = matches!(observed, Observed::Running(_));
        return (!is_running).then(|| "no process of the admitted release is running".to_owned());
    }
    // A static site is served through a symlink, which must point to its current release.
    let release = state.site?.current.id;
    let built = ctx.release_store.get(&state.target, &release).ok()?;
    let binding = built.plan.binding();
    let (link, expected) = (binding.current_link(), binding.release_root().as_path().join(release.hex()));
    let problem = match (fs::canonicalize(link.as_path()), fs::canonicalize(expected)) {
        (Ok(actual), Ok(expected)) if actual == expected => return None,
        (Ok(_), _) => "does not point to the admitted release",
        (Err(_), _) => "is missing or dangling",
    };
    Some(format!("{link} {problem}: `idunn up {} --again` recreates it", state.target))
}

/// Returns a suggested fix if a deployed target has no binding (the operator's configuration file for it).
pub(super) fn missing_binding_advice(ctx: &Context, state: &TargetState) -> Option<String> {
    let target = &state.target;
    // Most bindings are named after their target, which avoids loading all of them.
    let default_path = ctx.paths.bindings().join(format!("{target}.toml"));
    if state.is_removed()
        || default_path.exists()
        || !matches!(ctx.bindings.of(target), Err(BindingError::Unknown { .. }))
    {
        return None;
    }
    Some(format!(
        "its binding is missing, but it is still deployed: restore the binding; to remove the target, then run \
         `idunn down {target}` and `idunn-provision remove {target}`"
    ))
}

/// Describes a deployment whose candidate crashed with the write lease, and how to resolve it.
pub(super) fn crash_with_lease_advice(state: &TargetState) -> Option<String> {
    let deployment = state.deployment.as_ref().filter(|deployment| deployment.crashed_with_lease())?;
    let (target, id) = (&state.target, &deployment.id);
    Some(format!(
        "{id} exited after taking the write lease and is being retried (see `idunn logs {target}`); \
         `idunn expire {id} --accept-writes` abandons it, restores the previous release and lets queued deployments run"
    ))
}

/// Warns about a release whose processes can write state without the lease.
pub(super) fn unenforced_lease_warning(ctx: &Context, target: &Name, release: &Digest) -> Option<String> {
    let plan = &ctx.release_store.get(target, release).ok()?.plan;
    (plan.recipe().needs_write_lease() && !plan.enforces_lease()).then(|| {
        format!("{target} can write without the lease: set `workload.enforce_lease = true` in its binding and deploy")
    })
}

/// Formats the last output of a failed build step, or of a candidate that exited or reported itself failed.
pub(super) fn last_output(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    // Fencing is the phase that revokes the old process's write access. Failures on either side of it count.
    let Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) = &deployment.outcome else {
        return None;
    };
    let output = match failure {
        Failure::Exited(_) | Failure::Unhealthy => {
            instance_output(ctx, target, &deployment.release?.id, &deployment.instance)?
        }
        Failure::Build(_) => last_step_output(ctx, &deployment.id)?,
        _ => return None,
    };
    let lines = output.lines().skip(output.lines().count().saturating_sub(MAX_OUTPUT_LINES));
    Some(lines.map(|line| format!("          | {}\n", sanitize(line))).collect())
}

/// Returns the end of the output that precedes the last status line of a build's log. Returns `None` unless a step
/// failed.
fn last_step_output(ctx: &Context, deployment: &Name) -> Option<String> {
    let mut log = fs::File::open(ctx.paths.build_logs().join(format!("{deployment}.log"))).ok()?;
    log.seek(SeekFrom::Start(log.metadata().ok()?.len().saturating_sub(MAX_OUTPUT_BYTES as u64))).ok()?;
    let mut tail = Vec::new();
    log.read_to_end(&mut tail).ok()?;
    crate::stored_messages::failed_step_output(&String::from_utf8_lossy(&tail)).map(str::to_owned)
}

/// Returns the end of an instance's output. `release` selects the driver.
fn instance_output(ctx: &Context, target: &Name, release: &Digest, instance: &Digest) -> Option<String> {
    let from_driver = ctx
        .release_store
        .get(target, release)
        .ok()
        .and_then(|built| ctx.drivers.workload(built.plan.binding()).ok()?.logs(instance, MAX_OUTPUT_BYTES).ok());
    // The daemon saves the output before it removes the process's files.
    let output = from_driver.filter(|output| !output.is_empty()).or_else(|| {
        let saved = fs::read(ctx.paths.exit_log(target)).ok()?;
        Some(crate::store::exit_log::find(&String::from_utf8_lossy(&saved), instance)?.into())
    })?;
    Some(String::from_utf8_lossy(&output).into_owned())
}

/// Returns the problems of a running service that do not affect its health: ports that bypass its route, failing workers
/// and jobs, state that it cannot write, and a deployment without a snapshot.
pub(super) fn service_warnings(ctx: &Context, state: &TargetState) -> Vec<String> {
    let target = &state.target;
    let Some(current) = state.serving() else { return Vec::new() };
    let Ok(built) = ctx.release_store.get(target, &current.release.id) else { return Vec::new() };
    let (binding, instance) = (built.plan.binding(), current.backend.instance);
    // A `[service]` has no supervisor to ask.
    let reported = ctx.drivers.workload(binding).ok().and_then(|driver| control::problems(&*driver, &instance).ok());
    let mut warnings: Vec<String> =
        reported.iter().flatten().map(|problem| format!("in {target}, {}", sanitize(problem))).collect();
    if built.plan.recipe().needs_write_lease()
        && let Ok(Some(path)) = find_foreign_entry(binding.state_root().as_path())
    {
        warnings.push(format!(
            "{target} cannot write {}, which belongs to another user: unless that is intended, run `chown -hR {}` on \
             each copied entry and then `idunn restart {target}`. `idunn restore` sets the owner itself",
            sanitize(&path.to_string_lossy()),
            DYNAMIC_USERS.start()
        ));
    }
    warnings.extend(secret_warnings(&built.plan));
    if let Ok(Some(StateCopy::Failed(reason))) = StateCopy::read(&ctx.paths.instance(target, &instance)) {
        warnings.push(format!(
            "{target} was deployed without a snapshot: {}; fix that, or set `backup.before_deployment = false`",
            sanitize(&reason)
        ));
    }
    warnings
}

/// Warns about secrets of a `[program]` that other users can read, or that it may mistake a path for.
fn secret_warnings(plan: &Plan) -> Vec<String> {
    let Some(program) = &plan.recipe().program else { return Vec::new() };
    let target = plan.target();
    let workload = &plan.binding().workload;
    let mut warnings = Vec::new();
    for name in workload.secret_files.keys().filter(|name| !program.secret_values.contains(name)) {
        let expects_path = ["_FILE", "_PATH", "_CREDENTIALS"].iter().any(|suffix| name.as_str().ends_with(suffix));
        if !expects_path && name.as_str() != SERVICE_KEY_ENV {
            warnings.push(format!(
                "{target} gets the path of a file in {name}, not the secret itself: if it expects the value, list {name} in \
                 the recipe's `secret_values`, or use `idunn env set {target} {name}` instead"
            ));
        }
    }
    for (name, value) in &workload.environment {
        let authority = value.as_str().split_once("://").and_then(|(_, rest)| rest.split('/').next());
        let has_password =
            authority.and_then(|authority| authority.rsplit_once('@')).is_some_and(|(user, _)| user.contains(':'));
        if has_password || ["SECRET_KEY", "API_KEY"].iter().any(|suffix| name.as_str().ends_with(suffix)) {
            warnings.push(format!(
                "other users of this host can read {name} of {target}: remove it from the binding, and run `idunn env set {target} {name}`"
            ));
        }
    }
    if let Some(path) = &plan.binding().workload.environment_file
        && path.as_path().metadata().is_ok_and(|metadata| metadata.mode() & 0o077 != 0)
    {
        warnings.push(format!("other users can access the variables of {target}: run `chmod 0600 {path}`"));
    }
    warnings
}

/// Warns that a candidate has had the lease without the protection of a snapshot.
pub(super) fn missing_snapshot_warning(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    let reason = Records::of(&ctx.paths, target).snapshot_failure(&deployment.id)?;
    deployment.may_have_written.then(|| {
        format!("{} ran without a snapshot, so its writes cannot be undone: {}", deployment.id, sanitize(&reason))
    })
}

/// Describes the automatic certificates of the current release that are missing, or whose renewal has failed.
pub(super) fn certificate_warning(ctx: &Context, state: &TargetState) -> Option<String> {
    let release = state.serving().map(|current| current.release).or(state.site.map(|site| site.current))?;
    let built = ctx.release_store.get(&state.target, &release.id).ok()?;
    let certificates = ManagedCertificate::all_of(&ctx.paths, built.plan.binding());
    let problems: Vec<String> =
        certificates.iter().filter_map(|certificate| certificate.problem(&state.target)).collect();
    (!problems.is_empty()).then(|| problems.join(". "))
}

/// Reports the requests, jobs and workers that the process which a deployment or a shutdown stopped could not finish.
pub(super) fn interruption_warnings(ctx: &Context, target: &Name, deployment: &Transaction) -> Vec<String> {
    let read = || {
        let stopped = match deployment.kind {
            Operation::Down => ctx.state_store.target(target).ok()??.current?.backend,
            _ => deployment.replaced?,
        };
        let release = deployment.release?.id;
        Some((
            instance_output(ctx, target, &release, &stopped.instance)?,
            ctx.release_store.get(target, &release).ok()?,
        ))
    };
    let Some((output, built)) = read() else { return Vec::new() };
    let cut_requests = crate::stored_messages::cut_requests(&output).map(|count| {
        let requests = if count == 1 { "request was" } else { "requests were" };
        format!(
            "{count} {requests} cut off when the old program stopped: `deadlines.letting_go` gives requests more time"
        )
    });
    let tasks = supervisor::interrupted_tasks(&output, built.plan.recipe()).into_iter().map(|(_, message)| message);
    cut_requests.into_iter().chain(tasks).collect()
}

/// Names the data of a program that its snapshots do not cover, and the fix.
pub(super) fn uncovered_database(recipe: &Recipe) -> Option<&'static str> {
    let program = recipe.program.as_ref()?;
    if recipe.database_commands().is_some() {
        return None;
    }
    if recipe.has_external_database() {
        return Some("the external database: `program.external_database.dump` and `load` in the recipe include it");
    }
    // Earlier versions of `idunn init` marked a project with an external database only by turning the trial run off.
    (program.trial == Some(false)).then_some(
        "an external database, if the program has one: `program.external_database` in the recipe declares it",
    )
}

/// Warns that a failed deployment may have left an external database changed.
pub(super) fn database_warning(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    let built = ctx.release_store.get(target, &deployment.release?.id).ok()?;
    let records = Records::of(&ctx.paths, target);
    let is_backup = matches!(find_request(&records, &deployment.id), Some(Request::Backup));
    if is_backup {
        return None;
    }
    let gap = uncovered_database(built.plan.recipe())?;
    may_have_changed_database(&built.plan, deployment, records.was_undone(&deployment.id))
        .then(|| format!("`before_release` may have run, and no snapshot undoes its changes to {gap}"))
}

/// Returns the backup or restore for which a deployment was started.
pub(super) fn find_request(records: &Records, id: &Name) -> Option<Request> {
    let finished =
        || records.finished_requests().ok()?.into_iter().find(|(known, _)| known == id).map(|(_, request)| request);
    records.request(id).ok()?.or_else(finished)
}

/// Names the snapshots that a deployment deleted for their space.
pub(super) fn reclaimed_snapshots_warning(ctx: &Context, target: &Name, deployment: &Transaction) -> Option<String> {
    let deleted = Records::of(&ctx.paths, target).reclaimed_snapshots(&deployment.id)?;
    let names: Vec<&str> = deleted.iter().map(Name::as_str).collect();
    Some(format!(
        "the disk was too full for the copies of the state, so earlier snapshots were deleted: {}",
        names.join(", ")
    ))
}

/// Warns if the copies of the state for the next deployment would not fit on the disk.
pub(super) fn snapshot_space_warning(ctx: &Context, state: &TargetState) -> Option<String> {
    let built = ctx.release_store.get(&state.target, &state.current?.release.id).ok()?;
    let plan = &built.plan;
    let snapshots = Snapshots::of(plan.binding());
    let copies = match plan.binding().snapshot_policy(plan.recipe()) {
        SnapshotPolicy::Off | SnapshotPolicy::IfPossible => return None,
        SnapshotPolicy::UnlessRecovering => 1,
        SnapshotPolicy::Required => 1 + u64::from(supervisor::has_trial_run(plan)),
    };
    if !plan.recipe().needs_write_lease() || snapshots.uses_reflinks().ok()? {
        return None;
    }
    let space = snapshots.space(copies, &[]).ok()?;
    (!space.is_enough()).then(|| format!("the next deployment of {} will fail: {space}", state.target))
}

/// Describes the newest backup of a service that has one or should have one.
pub(super) fn describe_newest_backup(ctx: &Context, state: &TargetState) -> Option<String> {
    let built = ctx.release_store.get(&state.target, &state.current?.release.id).ok()?;
    let settings = &built.plan.binding().backup;
    let backup = match Snapshots::of(built.plan.binding()).newest_backup() {
        Ok(Some(backup)) => backup,
        Ok(None) => return settings.schedule.as_ref().map(|_| "none".to_owned()),
        Err(error) => return settings.schedule.as_ref().map(|_| format!("unknown: {error}")),
    };
    let copied = Records::of(&ctx.paths, &state.target).copied_backup();
    let copy = match copied {
        _ if settings.command.is_empty() => "",
        Ok(Some(id)) if id == backup.id => "; `backup.command` succeeded for it",
        _ => "; `backup.command` has not succeeded for it yet",
    };
    Some(format!("{}, {} old{copy}", backup.id, format_age(unix_millis().saturating_sub(backup.unix_millis))))
}
