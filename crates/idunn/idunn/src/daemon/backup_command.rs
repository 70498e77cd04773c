//! Runs a binding's `backup.command` for the newest backup of its target, until the command has succeeded for it.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::bindings::check_trusted;
use crate::config::document::text::Word;
use crate::state::restore_point::Records;
use crate::state::snapshots::Snapshots;
use crate::store::failures::Cause;
use crate::system::command::{CancelToken, Deadline, Subprocess, proxy_variables};
use crate::util::text::sanitize;
use idunn_runtime::Name;
use os_linux::child::ChildLimits;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The delay before the command runs again for the same backup.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The latest run for one target.
#[derive(Default)]
pub(super) struct BackupCommand(Option<Run>);

struct Run {
    backup: Name,
    started: Instant,
    thread: JoinHandle<()>,
}

impl BackupCommand {
    /// Starts a run if one is due. `built` is the target's current release.
    pub(super) fn tick(&mut self, daemon: &Arc<Daemon>, built: &BuiltRelease) -> Result<(), BoxError> {
        if !built.plan.recipe().needs_write_lease() || self.0.as_ref().is_some_and(|run| !run.thread.is_finished()) {
            return Ok(());
        }
        let settings = built.plan.binding().backup.clone();
        if settings.command.is_empty() {
            return Ok(());
        }
        let target = built.plan.target().clone();
        let records = Records::of(&daemon.options.paths, &target);
        let snapshots = Snapshots::of(built.plan.binding());
        let Some(backup) = snapshots.newest_backup()?.map(|backup| backup.id) else { return Ok(()) };
        let was_tried =
            self.0.as_ref().is_some_and(|run| run.backup == backup && run.started.elapsed() < RETRY_INTERVAL);
        if was_tried || records.copied_backup()?.as_ref() == Some(&backup) {
            return Ok(());
        }
        let daemon = daemon.clone();
        let id = backup.clone();
        let thread = std::thread::Builder::new().name("backup-command".to_owned()).spawn(move || {
            let timeout = Duration::from_secs(settings.command_timeout_seconds.into());
            let result = run(&settings.command, &snapshots.directory(&id), timeout);
            let recorded = match result.and_then(|()| Ok(records.set_copied_backup(&id)?)) {
                Ok(()) => daemon.close_incidents(&target, |cause| *cause == Cause::BackupCommand),
                Err(error) => {
                    let reason = sanitize(&runtime::error_chain(&*error));
                    let text = format!("`backup.command` of {target} failed for the backup {id}: {reason}");
                    daemon.open_incident(&target, Cause::BackupCommand, text)
                }
            };
            if let Err(error) = recorded {
                tracing::warn!(%target, "cannot record the result of `backup.command`: {}", runtime::error_chain(&*error));
            }
        })?;
        self.0 = Some(Run { backup, started: Instant::now(), thread });
        Ok(())
    }
}

fn run(arguments: &[Word], directory: &Path, timeout: Duration) -> Result<(), BoxError> {
    let (program, arguments) = arguments.split_first().ok_or("the command is empty")?;
    check_trusted(Path::new(program.as_str()))?;
    let mut command = Command::new(program.as_str());
    command.args(arguments.iter().map(Word::as_str)).arg(directory).current_dir("/").stdin(Stdio::null());
    command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").envs(proxy_variables());
    // Programs such as `ssh` and `rclone` find their settings there.
    command.envs(std::env::var_os("HOME").map(|home| ("HOME", home)));
    let mut process =
        Subprocess::start(&mut command, ChildLimits::default(), &Deadline::new(timeout, CancelToken::default()))?;
    io::copy(&mut process, &mut io::sink())?;
    let (status, errors) = process.finish()?;
    if status.success() {
        return Ok(());
    }
    Err(format!("{status}: {}", errors.lines().last().unwrap_or("no output")).into())
}
