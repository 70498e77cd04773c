//! `idunn restore` and `idunn rollback`, which return a service's state or its release to an earlier one. Each says when
//! the two no longer belong together.

use super::arguments::Change;
use super::requests::{request_change, submit_change};
use super::snapshot_requests::{self, Progress, Rollback, Service, check_idle};
use super::{CommandError, Context, Result, diagnostics, print};
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::fleet::claims::check_unclaimed;
use crate::release::instance::new_request_id;
use crate::state::restore_point::{InitialRestore, Records, Request};
use crate::state::snapshots::{Kind, Snapshots, Source, check_location, check_restorable, must_be_down};
use crate::store::release_changes;
use crate::util::text::sanitize;
use crate::workload::standalone::lock_target;
use clap::Args;
use idunn_promotion::restore::{restore_warning, rollback_warning, select_release};
use idunn_promotion::{Operation, TargetState};
use idunn_runtime::Digest;
use std::fs::File;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    change: Change,
    /// A snapshot from `idunn backup TARGET --list`
    #[arg(required_unless_present = "from", conflicts_with = "from")]
    snapshot: Option<String>,
    /// Restore this directory instead: the copy of a snapshot, or any files
    #[arg(long, value_name = "DIRECTORY")]
    from: Option<PathBuf>,
    /// Also return to the release that last used the snapshot, in the same write pause; for other files, to the
    /// previous release
    #[arg(long)]
    rollback: bool,
}

pub(super) fn restore(ctx: &Context, options: &Restore) -> Result<u8> {
    let service = Service::find(ctx, &options.change.target)?;
    let target = &service.binding.target;
    let snapshot = options.snapshot.as_deref().unwrap_or_default();
    let source = match &options.from {
        Some(directory) => Source::open(directory)?,
        None if snapshot.starts_with('/') => {
            return Err(CommandError::Other("expected a snapshot's name: pass a directory with `--from`".to_owned()));
        }
        None => Source::open(&Snapshots::of(&service.binding).files(&service.find_snapshot(snapshot)?))?,
    };
    let _protection = source.protect();
    let Some((state, built)) = &service.deployed else {
        if options.rollback {
            return Err(CommandError::Other(format!("{target} has no release yet: remove `--rollback`")));
        }
        return restore_before_first_deployment(ctx, &service.binding, &source);
    };
    check_restorable(&source.files, &built.plan)?;
    let is_program = built.plan.recipe().program.is_some();
    if !is_program && !state.is_down() {
        return Err(CommandError::Other(must_be_down(target)));
    }
    let rollback = options.rollback.then(|| rollback_for(ctx, state, built, &source)).transpose()?;
    let request = Request::Restore(source.files.clone());
    let program_rollback = if is_program { rollback } else { None };
    let id = match snapshot_requests::perform(ctx, &options.change, &request, program_rollback)? {
        Progress::Done(id) => id,
        Progress::Stopped { exit_code, .. } => return Ok(exit_code),
    };
    // The replaced state belongs to the release that the rollback leaves.
    let flag = if options.rollback { " --rollback" } else { "" };
    print(&format!("the state is restored; `idunn restore {target} {id}{flag}` undoes that\n"))?;
    let (_, restored) = ctx.deployed_service(target.as_str())?;
    print(&describe_database(&source, [built, &restored].map(|built| &**built)))?;
    match rollback {
        None => print(&describe_other_commit(&source, built, state.is_down())).map(|()| 0),
        Some(_) if is_program => print(&describe_dropped_variables(built, &restored)).map(|()| 0),
        // The earlier release of a `[service]` may start only now.
        Some(rollback) => {
            let id = new_request_id(target)?;
            let select = || rollback.select(&Records::of(&ctx.paths, target), &id);
            submit_change(Operation::Rollback, ctx, &options.change, &id, select)
        }
    }
}

/// Selects the release that belongs to the data in `source`.
fn rollback_for(ctx: &Context, state: &TargetState, current: &BuiltRelease, source: &Source) -> Result<Rollback> {
    let target = &state.target;
    let Some(description) = &source.description else { return Ok(Rollback::Previous) };
    let refuse = |cause: String| {
        CommandError::Other(format!(
            "cannot roll back with {}: {cause}. Without `--rollback`, the current release starts on the restored state",
            description.id
        ))
    };
    let commit = description.commit.as_ref().ok_or_else(|| refuse("no release had used that state".to_owned()))?;
    let history = ctx.history.list()?;
    let past = history.iter().filter(|entry| entry.target == *target).map(|entry| &entry.transaction);
    let deployed: Vec<Digest> = release_changes(past).filter_map(|tx| Some(tx.release?.id)).collect();
    let installed_commit = |release: &Digest| {
        let built = ctx.release_store.get(target, release).ok()?;
        let is_installed = built.plan.binding().release_root().as_path().join(release.hex()).is_dir();
        is_installed.then(|| built.commit.revision.to_string())
    };
    let selected = select_release(commit, current.release, description.release, &deployed, installed_commit);
    let release = selected.ok_or_else(|| {
        refuse(format!(
            "no release of its commit {} is installed; `rollout.retain_releases` keeps more",
            sanitize(commit)
        ))
    })?;
    Ok(Rollback::To(release))
}

/// Says what became of an external database. `releases` are those before and after the restore.
fn describe_database(source: &Source, releases: [&BuiltRelease; 2]) -> String {
    let can_load = releases.iter().any(|built| built.plan.recipe().database_commands().is_some());
    let gap = releases.iter().find_map(|built| diagnostics::uncovered_database(built.plan.recipe()));
    match (source.dump.is_some(), can_load, gap) {
        (true, true, _) => "the external database is restored from its dump\n".to_owned(),
        (true, false, _) => {
            "warning: the database dump was not loaded, because the recipe has no `external_database.load`\n".to_owned()
        }
        (false, true, _) => {
            "warning: the external database is unchanged, because the snapshot has no dump of it\n".to_owned()
        }
        (false, false, Some(gap)) => format!("warning: the restore does not cover {gap}\n"),
        (false, false, None) => String::new(),
    }
}

/// Says that restored data comes from another commit than the current release's.
fn describe_other_commit(source: &Source, current: &BuiltRelease, is_down: bool) -> String {
    let current_commit = current.commit.revision.as_str();
    let snapshot_commit = source.description.as_ref().and_then(|description| description.commit.as_deref());
    let Some(commit) = restore_warning(snapshot_commit, current_commit) else { return String::new() };
    let migration = match (current.plan.recipe().has_step_before_release(), is_down) {
        (true, false) => "its `before_release` has run on it",
        (true, true) => "its `before_release` runs on it at the next `idunn up`",
        (false, _) => "it has no `before_release` that migrates it",
    };
    format!(
        "note: commit {:.10} last used this state. The release is commit {current_commit:.10}, and {migration}; a restore \
         with `--rollback` returns to the snapshot's release instead\n",
        sanitize(commit)
    )
}

/// Fills the state directory of a target that has no release yet, so that it never serves from empty state.
fn restore_before_first_deployment(ctx: &Context, binding: &Document<Binding>, source: &Source) -> Result<u8> {
    let target = &binding.target;
    let state_root = binding.state_root();
    if !state_root.as_path().is_dir() {
        return Err(CommandError::Other(format!(
            "{state_root} does not exist: if {target} has state, `idunn-provision target {target}` creates it"
        )));
    }
    check_location(&source.files, binding)?;
    ctx.paths.create_directories()?;
    let _lock = lock_target(&ctx.paths, target)?;
    let check_not_deployed = || {
        check_idle(ctx, target)?;
        if ctx.state_store.target(target)?.is_some_and(|state| state.current.is_some()) {
            return Err(CommandError::Other(format!("{target} has been deployed meanwhile; try again")));
        }
        Ok(())
    };
    check_not_deployed()?;
    check_unclaimed(&ctx.paths, target).map_err(CommandError::Other)?;
    let records = Records::of(&ctx.paths, target);
    let has_dump = source.dump.is_some();
    // A deployment that is submitted after the second check finds this record, and fails until it is complete.
    records.set_initial_restore(InitialRestore { is_complete: false, has_dump })?;
    check_not_deployed()?;

    let snapshots = Snapshots::of(binding);
    if state_root.as_path().read_dir()?.next().is_some() {
        let id = new_request_id(target)?;
        snapshots
            .finish(snapshots.begin(&id)?, &id, Kind::Replaced, None)
            .inspect_err(|_| drop(snapshots.abandon(&id)))?;
        print(&format!("the files that were in {state_root} are kept as the snapshot {id}\n"))?;
    }
    snapshots.replace_state(&source.files)?;
    if let Some(dump) = &source.dump {
        std::fs::copy(dump, records.initial_dump())?;
        File::open(records.initial_dump())?.sync_all()?;
    }
    records.set_initial_restore(InitialRestore { is_complete: true, has_dump })?;
    let and_load = if has_dump { "loads the database dump and " } else { "" };
    print(&format!("the state is restored; `idunn up {target}` {and_load}starts the service on it\n")).map(|()| 0)
}

/// Returns to the previous release, and says that the state stays.
pub(super) fn rollback(ctx: &Context, options: &Change) -> Result<u8> {
    // A site, or a target that was never deployed, has no service.
    let before = ctx.deployed_service(&options.target).ok();
    let exit_code = request_change(Operation::Rollback, ctx, options)?;
    let has_rolled_back = exit_code == 0 && !options.no_wait;
    if has_rolled_back && let Some((_, left)) = before {
        let (_, current) = ctx.deployed_service(&options.target)?;
        print(&describe_dropped_variables(&left, &current))?;
        print(&describe_kept_state(&left, &current))?;
    }
    Ok(exit_code)
}

/// Warns if a rollback has returned to a binding without the file of variables. The first `idunn env set` adds that file
/// to the binding, so the operator may not know that the variables belong to a release.
fn describe_dropped_variables(left: &BuiltRelease, current: &BuiltRelease) -> String {
    let Some(file) = &left.plan.binding().workload.environment_file else { return String::new() };
    if current.plan.binding().workload.environment_file.as_ref() == Some(file) {
        return String::new();
    }
    format!(
        "warning: this release runs without the variables in {file}, because its binding does not name that file; \
         `idunn apply {}` deploys its commit with them\n",
        current.plan.target()
    )
}

fn describe_kept_state(left: &BuiltRelease, current: &BuiltRelease) -> String {
    let target = current.plan.target();
    let left_commit = left.commit.revision.as_str();
    let commit = current.commit.revision.as_str();
    let recipe = left.plan.recipe();
    let has_data = recipe.needs_write_lease() || recipe.has_external_database();
    if !has_data {
        return String::new();
    }
    let snapshots = match Snapshots::of(current.plan.binding()).list() {
        Ok(snapshots) => snapshots,
        // The rollback has succeeded, so the command must not fail.
        Err(error) => {
            return format!(
                "note: the data stays as commit {left_commit:.10} left it, and its snapshots cannot be listed: {error}\n"
            );
        }
    };
    let commits = snapshots.iter().map(|snapshot| (&snapshot.id, snapshot.commit.as_deref()));
    let Some(warning) = rollback_warning(left_commit, commit, commits) else { return String::new() };
    let risk = if recipe.has_step_before_release() { ", including the migrations of its `before_release`" } else { "" };
    let mut text = format!("note: the data stays as commit {left_commit:.10} left it{risk}\n");
    match warning.snapshot {
        Some(id) => {
            text += &format!(
                "      if commit {commit:.10} cannot use it, `idunn restore {target} {id} --rollback` returns to the state \
                 that this commit last used, and discards later writes\n"
            );
        }
        None => text += &format!("      there is no snapshot of the state that commit {commit:.10} last used\n"),
    }
    text
}
