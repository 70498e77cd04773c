//! Runs one build step in a sandbox, and enforces its time, memory and disk limits.
//!
//! The operator configures each sandbox as a [`Runner`], with a user, limits, permissions and a driver (bubblewrap,
//! Docker or Podman). This module prepares the step's variables and secrets, and the driver supplies the command line.

mod disk;
mod engine;
pub(crate) mod log;
mod sandbox;
#[cfg(test)]
mod tests;

use crate::config::binding::{Runner, RunnerDriver, StepPermission};
use crate::config::document::text::{EnvironmentName, Revision};
use crate::config::recipe::Step;
use crate::system::cgroup::{Cgroups, Limits};
use crate::system::command::{CancelToken, Deadline, Interruption, Subprocess, is_root};
use log::Log;
use os_linux::child::ChildLimits;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

const WORKSPACE_MOUNT: &str = "/workspace";
const CACHE_MOUNT: &str = "/cache";
const SECRETS_MOUNT: &str = "/run/idunn/secrets";
/// The timeout of a driver's self-check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The name and host directories of one run of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepPaths<'a> {
    /// A name that is unique among concurrent runs.
    pub name: &'a str,
    /// The source tree, mounted at `/workspace` and owned by the runner's user.
    pub workspace: &'a Path,
    /// The build cache, mounted at `/cache`.
    pub cache: &'a Path,
    /// An empty directory for the driver's temporary files.
    pub scratch: &'a Path,
}

/// A step did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    /// Its program failed.
    #[error("it {0}")]
    Failed(String),
    /// The step exceeded its disk limit.
    #[error("{0}")]
    TookTooMuch(String),
    /// The step exceeded the runner's timeout.
    #[error("it exceeded the runner's timeout of {0} s")]
    TimedOut(u32),
    /// The build was cancelled.
    #[error("it was cancelled")]
    Cancelled,
    /// The sandbox could not be created.
    #[error("cannot create its sandbox")]
    Sandbox(#[source] io::Error),
}

/// A sandbox implementation.
trait Driver {
    /// Returns the command that runs the step in a sandbox.
    fn command(&self, job: &Job<'_>) -> io::Result<Command>;

    /// Removes anything that outlives that command, such as a container.
    fn clean_up(&self, job: &Job<'_>);

    /// Whether the driver enforces resource limits itself. Otherwise the caller applies a cgroup or rlimits.
    fn enforces_limits(&self) -> bool;
}

/// A step with its resolved environment and secrets.
struct Job<'a> {
    runner: &'a Runner,
    step: &'a Step,
    paths: StepPaths<'a>,
    environment: BTreeMap<String, String>,
    /// Copies of the secrets that the runner's user can read, by variable name.
    secrets: BTreeMap<&'a EnvironmentName, PathBuf>,
}

impl Job<'_> {
    fn working_directory(&self) -> String {
        match self.step.working_directory.as_str() {
            "." => WORKSPACE_MOUNT.to_owned(),
            relative => format!("{WORKSPACE_MOUNT}/{relative}"),
        }
    }
}

/// Runs one step and writes its output to `log`. `commit_variable` is the variable that holds the commit ID.
///
/// # Errors
/// Fails if the sandbox cannot be created, or the step fails, exceeds a limit or is cancelled.
pub(crate) fn run(
    runner: &Runner,
    step: &Step,
    commit_variable: Option<(&EnvironmentName, &Revision)>,
    paths: StepPaths<'_>,
    cgroups: Option<&Cgroups>,
    log: &mut Log,
    cancel: &CancelToken,
) -> Result<(), StepError> {
    let driver = driver_for(runner.driver);
    let job = prepare_job(runner, step, commit_variable, paths).map_err(StepError::Sandbox)?;
    let parent_cgroup = cgroups.filter(|_| !driver.enforces_limits());
    // A run that a crash interrupted may have left a container of the same name.
    driver.clean_up(&job);
    let (result, disk_violation) =
        disk::with_limit(runner, paths, cancel, |cancel| execute(&*driver, &job, parent_cgroup, log, cancel));
    driver.clean_up(&job);
    if let Some(parent_cgroup) = parent_cgroup {
        // A leftover cgroup is empty, and the next run of that name reuses it.
        let _ = parent_cgroup.remove(paths.name);
    }
    remove_secrets(&job);
    disk_violation.map_or(result, |reason| Err(StepError::TookTooMuch(reason)))
}

fn driver_for(driver: RunnerDriver) -> Box<dyn Driver> {
    match driver {
        RunnerDriver::Sandbox => Box::new(sandbox::Bubblewrap),
        RunnerDriver::Docker => Box::new(engine::Engine("docker")),
        RunnerDriver::Podman => Box::new(engine::Engine("podman")),
    }
}

fn execute(
    driver: &dyn Driver,
    job: &Job<'_>,
    cgroups: Option<&Cgroups>,
    log: &mut Log,
    cancel: &CancelToken,
) -> Result<(), StepError> {
    let timeout_seconds = job.runner.timeout_seconds;
    let deadline = Deadline::new(Duration::from_secs(timeout_seconds.into()), cancel.clone());
    let to_step_error = |error: io::Error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Interruption::TimedOut) => StepError::TimedOut(timeout_seconds),
        Some(Interruption::Cancelled) => StepError::Cancelled,
        None => StepError::Sandbox(error),
    };
    let limits = match cgroups {
        _ if driver.enforces_limits() => ChildLimits::default(),
        Some(cgroups) => create_cgroup(job, cgroups).map_err(StepError::Sandbox)?,
        None => rlimits(job.runner),
    };
    let mut command = driver.command(job).map_err(StepError::Sandbox)?;
    let mut child = Subprocess::start_merged(&mut command, limits, &deadline).map_err(to_step_error)?;
    log.copy_from(&mut child, u64::from(job.runner.log_mebibytes) << 20).map_err(to_step_error)?;
    let (status, _) = child.finish().map_err(to_step_error)?;
    // Like a shell, the sandbox reports a fatal signal as exit code 128 + N.
    let got_sigkill = status.code() == Some(128 + 9);
    match status.code() {
        Some(0) => Ok(()),
        _ if got_sigkill => {
            let memory = job.runner.memory_mebibytes;
            Err(StepError::Failed(format!(
                "was killed, possibly for exceeding the runner's memory limit of {memory} MiB"
            )))
        }
        Some(code) => Err(StepError::Failed(format!("exited with code {code}"))),
        None => Err(StepError::Failed(format!("was terminated: {status}"))),
    }
}

fn create_cgroup(job: &Job<'_>, cgroups: &Cgroups) -> io::Result<ChildLimits> {
    let limits = Limits {
        memory_bytes: u64::from(job.runner.memory_mebibytes) << 20,
        cpu_percent: job.runner.cpu_quota_percent,
        tasks: job.runner.pids_limit,
    };
    let procs_file = cgroups.create(job.paths.name, &limits)?.open_procs_file()?;
    Ok(ChildLimits { cgroup: Some(procs_file.into()), ..ChildLimits::default() })
}

/// Returns per-process limits, for hosts without cgroups.
fn rlimits(runner: &Runner) -> ChildLimits {
    let cpu_seconds = u64::from(runner.timeout_seconds) * u64::from(runner.cpu_quota_percent) / 100;
    ChildLimits {
        cpu_seconds: Some(cpu_seconds.max(1)),
        data_bytes: Some(u64::from(runner.memory_mebibytes) << 20),
        // The limit counts all processes of a user. Without root, that would include the daemon's user's other
        // processes.
        processes: is_root().then_some(runner.pids_limit.into()),
        ..ChildLimits::default()
    }
}

/// Resolves the step's variables, copies its secrets to the scratch directory, and creates the build cache if allowed.
fn prepare_job<'a>(
    runner: &'a Runner,
    step: &'a Step,
    commit_variable: Option<(&EnvironmentName, &Revision)>,
    paths: StepPaths<'a>,
) -> io::Result<Job<'a>> {
    let defaults = [("HOME", "/tmp"), ("LANG", "C.UTF-8"), ("PATH", DEFAULT_PATH)];
    let mut environment: BTreeMap<String, String> =
        defaults.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    environment.extend(commit_variable.map(|(name, revision)| (name.to_string(), revision.to_string())));
    let mut secrets = BTreeMap::new();
    for name in &step.required_environment {
        if let Some(value) = runner.environment.get(name) {
            environment.insert(name.to_string(), value.to_string());
        } else if let Some(secret) = runner.secret_files.get(name) {
            environment.insert(name.to_string(), format!("{SECRETS_MOUNT}/{name}"));
            let copy = paths.scratch.join(name.as_str());
            copy_secret(secret.as_path(), &copy, runner.user.ids())?;
            secrets.insert(name, copy);
        }
    }
    if runner.allows(StepPermission::BuildCache) {
        prepare_cache(paths.cache, runner.user.ids())?;
    }
    Ok(Job { runner, step, paths, environment, secrets })
}

fn copy_secret(secret: &Path, copy: &Path, owner: (u32, u32)) -> io::Result<()> {
    let content =
        fs::read(secret).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", secret.display())))?;
    let _ = fs::remove_file(copy);
    fs::write(copy, [])?;
    fs::set_permissions(copy, fs::Permissions::from_mode(0o600))?;
    fs::write(copy, content)?;
    set_owner(copy, owner)
}

fn remove_secrets(job: &Job<'_>) {
    for copy in job.secrets.values() {
        // On failure, the copy is removed with the workspace.
        let _ = fs::remove_file(copy);
    }
}

fn prepare_cache(cache: &Path, owner: (u32, u32)) -> io::Result<()> {
    if !cache.exists() {
        if let Some(parent) = cache.parent() {
            DirBuilder::new().recursive(true).mode(0o711).create(parent)?;
        }
        DirBuilder::new().mode(0o700).create(cache)?;
    }
    set_owner(cache, owner)
}

/// Changes the owner of a path without following symlinks. Has no effect unless this process is root.
pub(crate) fn set_owner(path: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    if is_root() { lchown(path, Some(uid), Some(gid)) } else { Ok(()) }
}

/// Checks that the runner's driver works on this host.
///
/// # Errors
/// Returns the problem and a suggested fix.
pub(crate) fn check(runner: &Runner) -> Result<(), String> {
    match runner.driver {
        RunnerDriver::Sandbox => sandbox::check(runner),
        RunnerDriver::Docker => engine::check("docker"),
        RunnerDriver::Podman => engine::check("podman"),
    }
}

/// Runs a self-check command and returns its status and stderr.
fn run_check(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    Subprocess::start(command, ChildLimits::default(), &Deadline::new(CHECK_TIMEOUT, CancelToken::default()))?.finish()
}
