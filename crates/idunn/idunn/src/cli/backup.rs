//! `idunn backup`: takes, lists and deletes the snapshots of a service.

use super::arguments::Change;
use super::snapshot_requests::{self, Progress, Service, check_idle};
use super::{CommandError, Context, EXIT_FAILURE, Result, diagnostics, format_age, other, print};
use crate::build::BuiltRelease;
use crate::state::restore_point::Request;
use crate::state::snapshots::{Description, Snapshots};
use crate::util::text::sanitize;
use clap::Args;
use idunn_runtime::{Name, unix_millis};
use serde::Serialize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const JOB_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Args)]
pub(crate) struct Backup {
    #[command(flatten)]
    change: Change,
    /// List the snapshots instead, oldest first
    #[arg(long, conflicts_with = "delete")]
    list: bool,
    /// Delete this snapshot instead
    #[arg(long, value_name = "SNAPSHOT")]
    delete: Option<String>,
}

/// One snapshot in the JSON output.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    description: Description,
    path: PathBuf,
}

pub(super) fn backup(ctx: &Context, options: &Backup, as_json: bool) -> Result<u8> {
    let service = Service::find(ctx, &options.change.target)?;
    let target = &service.binding.target;
    let snapshots = Snapshots::of(&service.binding);
    if options.list {
        return list(&snapshots, as_json);
    }
    if let Some(snapshot) = &options.delete {
        let id = service.find_snapshot(snapshot)?;
        check_idle(ctx, target)?;
        crate::release::remove(&snapshots.unlist(&id)?)?;
        return print(&format!("{id} is deleted\n")).map(|()| 0);
    }
    let (_, built) = ctx.deployed_service(target.as_str())?;
    if !options.change.no_wait {
        wait_for_jobs(ctx, target, Duration::from_secs(options.change.timeout_seconds))?;
    }
    match snapshot_requests::perform(ctx, &options.change, &Request::Backup, None)? {
        Progress::Done(id) => print(&describe_backup(&built, &snapshots, &id)).map(|()| 0),
        // The backup precedes the start of the program, so a program that crashes is still backed up.
        Progress::Stopped { id, exit_code: EXIT_FAILURE } if snapshots.files(&id).is_dir() => {
            print("the backup was taken, although the restart after it failed\n")?;
            print(&describe_backup(&built, &snapshots, &id)).map(|()| 0)
        }
        Progress::Stopped { exit_code, .. } => Ok(exit_code),
    }
}

fn describe_backup(built: &BuiltRelease, snapshots: &Snapshots, id: &Name) -> String {
    let mut text = String::new();
    let recipe = built.plan.recipe();
    if recipe.database_commands().is_some() {
        text += &format!(
            "the backup includes a dump of the external database; copy all of {}\n",
            snapshots.directory(id).display()
        );
    }
    if let Some(gap) = diagnostics::uncovered_database(recipe) {
        text += &format!("warning: the backup does not cover {gap}\n");
    }
    if !built.plan.binding().backup.command.is_empty() {
        text += &format!("the daemon runs `backup.command`; `idunn status {}` shows the result\n", built.plan.target());
    }
    text + &format!("the backup {id} is in {}\n", snapshots.files(id).display())
}

/// Waits until the target's program is not known to run a job, which the backup would stop.
fn wait_for_jobs(ctx: &Context, target: &Name, timeout: Duration) -> Result<()> {
    let started = Instant::now();
    let mut announced = None;
    loop {
        let (state, built) = ctx.deployed_service(target.as_str())?;
        let report = state.serving().and_then(|current| ctx.drivers.report(&built, &current.backend.instance).ok());
        let Some(job) = report.and_then(|report| report.running_jobs.first().map(|job| sanitize(job))) else {
            return Ok(());
        };
        if started.elapsed() >= timeout {
            return Err(CommandError::Other(format!(
                "no backup was taken, because {job} is still running: `--timeout-seconds` waits longer, and `--no-wait` stops the job"
            )));
        }
        if announced.as_ref() != Some(&job) {
            print(&format!("waiting for {job} to finish\n"))?;
            announced = Some(job);
        }
        std::thread::sleep(JOB_POLL_INTERVAL);
    }
}

fn list(snapshots: &Snapshots, as_json: bool) -> Result<u8> {
    let with_path = |description: Description| Listed { path: snapshots.files(&description.id), description };
    let listed: Vec<Listed> = snapshots.list()?.into_iter().map(with_path).collect();
    if as_json {
        return print(&(serde_json::to_string_pretty(&listed).map_err(other)? + "\n")).map(|()| 0);
    }
    let width = listed.iter().map(|entry| entry.description.id.as_str().len()).fold("SNAPSHOT".len(), usize::max);
    let mut text = format!("{:width$}  {:10}  {:4}  {:10}  PATH\n", "SNAPSHOT", "KIND", "AGE", "COMMIT");
    for Listed { description, path } in &listed {
        let (id, kind) = (description.id.as_str(), format!("{:?}", description.kind).to_lowercase());
        let age = format_age(unix_millis().saturating_sub(description.unix_millis));
        let commit = description.commit.as_deref().unwrap_or("-");
        text += &format!("{id:width$}  {kind:10}  {age:4}  {commit:10.10}  {}\n", path.display());
    }
    print(&text).map(|()| 0)
}
