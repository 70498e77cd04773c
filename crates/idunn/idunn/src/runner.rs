//! Runners: one step at a time in a sandbox that has exactly what the operator's binding grants.

mod disk;
mod engine;
pub mod log;
mod sandbox;
#[cfg(test)]
mod tests;

use crate::binding::{Affordance, Runner, RunnerDriver};
use crate::cgroup::{Cgroups, Limits};
use crate::command::{Bounds, Cancel, Ended, Running, is_root};
use crate::declaration::Step;
use crate::document::text::{EnvironmentName, Revision};
use log::Log;
use os_linux::child::ChildLimits;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

const WORKSPACE: &str = "/workspace";
const CACHE: &str = "/cache";
const SECRETS: &str = "/run/idunn/secrets";
/// How long it may take to find out whether sandboxes can be made.
const TRIAL: Duration = Duration::from_secs(20);
const PROGRAMS: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Where a step runs.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// Names the run among all that run at once.
    pub name: &'a str,
    /// The tree that the step sees as `/workspace`. It belongs to the runner's user.
    pub workspace: &'a Path,
    /// What it keeps between builds, as `/cache`.
    pub cache: &'a Path,
    /// An empty directory for what the sandbox itself needs.
    pub scratch: &'a Path,
}

/// A step did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// Its program failed.
    #[error("it {0}")]
    Failed(String),
    /// It took more of the disk than it may.
    #[error("{0}")]
    TookTooMuch(String),
    /// It took longer than the runner allows.
    #[error("it took longer than the {0} seconds that the runner allows")]
    TimedOut(u32),
    /// Somebody cancelled it.
    #[error("it was cancelled")]
    Cancelled,
    /// The sandbox could not be made.
    #[error("its sandbox cannot be made")]
    Sandbox(#[source] io::Error),
}

/// The seam: how a driver makes the sandbox of one step.
trait Driver {
    /// The program that makes the sandbox, runs the step in it and ends with it.
    fn command(&self, job: &Job<'_>) -> io::Result<Command>;

    /// Ends whatever does not end with that program.
    fn clean(&self, job: &Job<'_>);

    /// Whether the driver limits what a step takes. Otherwise the kernel is asked to, process by process.
    fn limits(&self) -> bool;
}

/// One step, with everything that it gets.
struct Job<'a> {
    runner: &'a Runner,
    step: &'a Step,
    place: Place<'a>,
    environment: BTreeMap<String, String>,
    /// Readable copies of its secrets, by the names of the variables that lead to them.
    secrets: BTreeMap<&'a EnvironmentName, PathBuf>,
}

impl Job<'_> {
    fn may(&self, affordance: Affordance) -> bool {
        self.runner.affordances.contains(&affordance)
    }

    fn directory(&self) -> String {
        match self.step.working_directory.as_str() {
            "." => WORKSPACE.to_owned(),
            below => format!("{WORKSPACE}/{below}"),
        }
    }
}

/// Runs one step to its end; `stamp` is the variable that holds the commit. What it says goes to the log.
///
/// # Errors
/// When it fails, takes too long or is cancelled, or there is no sandbox.
pub fn run(
    runner: &Runner,
    step: &Step,
    stamp: Option<(&EnvironmentName, &Revision)>,
    place: Place<'_>,
    cgroups: Option<&Cgroups>,
    log: &mut Log,
    cancel: &Cancel,
) -> Result<(), StepError> {
    let driver = driver(runner.driver);
    let job = job(runner, step, stamp, place).map_err(StepError::Sandbox)?;
    let group = cgroups.filter(|_| !driver.limits());
    // A run that this process did not see the end of may have left something of the same name.
    driver.clean(&job);
    let (result, excess) = disk::within(runner, place, cancel, |cancel| attend(&*driver, &job, group, log, cancel));
    driver.clean(&job);
    if let Some(group) = group {
        // One that stays is empty, and is taken again by the next of its name.
        let _ = group.remove(place.name);
    }
    remove_secrets(&job);
    excess.map_or(result, |why| Err(StepError::TookTooMuch(why)))
}

fn driver(driver: RunnerDriver) -> Box<dyn Driver> {
    match driver {
        RunnerDriver::Sandbox => Box::new(sandbox::Bubblewrap),
        RunnerDriver::Docker => Box::new(engine::Engine("docker")),
        RunnerDriver::Podman => Box::new(engine::Engine("podman")),
    }
}

fn attend(
    driver: &dyn Driver,
    job: &Job<'_>,
    cgroups: Option<&Cgroups>,
    log: &mut Log,
    cancel: &Cancel,
) -> Result<(), StepError> {
    let seconds = job.runner.timeout_seconds;
    let bounds = Bounds::new(Duration::from_secs(seconds.into()), cancel.clone());
    let ended = |error: io::Error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Ended::TimedOut) => StepError::TimedOut(seconds),
        Some(Ended::Cancelled) => StepError::Cancelled,
        None => StepError::Sandbox(error),
    };
    let limits = match cgroups {
        _ if driver.limits() => ChildLimits::default(),
        Some(cgroups) => group(job, cgroups).map_err(StepError::Sandbox)?,
        None => each(job.runner),
    };
    let mut command = driver.command(job).map_err(StepError::Sandbox)?;
    let mut running = Running::start_merged(&mut command, limits, &bounds).map_err(ended)?;
    log.take(&mut running, u64::from(job.runner.log_mebibytes) << 20).map_err(ended)?;
    let (status, _) = running.finish().map_err(ended)?;
    // A shell's way to say that a signal ended its child, which the sandbox has too.
    let killed = status.code() == Some(128 + 9);
    match status.code() {
        Some(0) => Ok(()),
        _ if killed => {
            let memory = job.runner.memory_mebibytes;
            Err(StepError::Failed(format!(
                "was killed, perhaps for taking more than the {memory} MiB that the runner allows"
            )))
        }
        Some(code) => Err(StepError::Failed(format!("ended with exit code {code}"))),
        None => Err(StepError::Failed(format!("ended: {status}"))),
    }
}

fn group(job: &Job<'_>, cgroups: &Cgroups) -> io::Result<ChildLimits> {
    let limits = Limits {
        memory_bytes: u64::from(job.runner.memory_mebibytes) << 20,
        cpu_percent: job.runner.cpu_quota_percent,
        tasks: job.runner.pids_limit,
    };
    let members = cgroups.make(job.place.name, &limits)?.members()?;
    Ok(ChildLimits { cgroup: Some(members.into()), ..ChildLimits::default() })
}

/// Without a control group, each process is limited by itself.
fn each(runner: &Runner) -> ChildLimits {
    let time = u64::from(runner.timeout_seconds) * u64::from(runner.cpu_quota_percent) / 100;
    ChildLimits {
        cpu_seconds: Some(time.max(1)),
        data_bytes: Some(u64::from(runner.memory_mebibytes) << 20),
        // The kernel counts all processes of the user, who without root is also whoever runs this.
        processes: is_root().then_some(runner.pids_limit.into()),
        ..ChildLimits::default()
    }
}

fn job<'a>(
    runner: &'a Runner,
    step: &'a Step,
    stamp: Option<(&EnvironmentName, &Revision)>,
    place: Place<'a>,
) -> io::Result<Job<'a>> {
    let usual = [("HOME", "/tmp"), ("LANG", "C.UTF-8"), ("PATH", PROGRAMS)];
    let mut environment: BTreeMap<String, String> =
        usual.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    environment.extend(stamp.map(|(name, revision)| (name.to_string(), revision.to_string())));
    let mut secrets = BTreeMap::new();
    for name in &step.required_environment {
        if let Some(value) = runner.environment.get(name) {
            environment.insert(name.to_string(), value.to_string());
        } else if let Some(secret) = runner.secret_files.get(name) {
            environment.insert(name.to_string(), format!("{SECRETS}/{name}"));
            let copy = place.scratch.join(name.as_str());
            copy_secret(secret.as_path(), &copy, runner.user.ids())?;
            secrets.insert(name, copy);
        }
    }
    if runner.affordances.contains(&Affordance::BuildCache) {
        prepare_cache(place.cache, runner.user.ids())?;
    }
    Ok(Job { runner, step, place, environment, secrets })
}

fn copy_secret(secret: &Path, copy: &Path, owner: (u32, u32)) -> io::Result<()> {
    let content =
        fs::read(secret).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", secret.display())))?;
    let _ = fs::remove_file(copy);
    fs::write(copy, [])?;
    fs::set_permissions(copy, fs::Permissions::from_mode(0o600))?;
    fs::write(copy, content)?;
    give(copy, owner)
}

fn remove_secrets(job: &Job<'_>) {
    for copy in job.secrets.values() {
        // What cannot be removed now goes with the workspace.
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
    give(cache, owner)
}

/// Gives a file or directory to a user, without following it if it is a link. Only root can.
pub(crate) fn give(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    if is_root() { lchown(path, Some(user), Some(group)) } else { Ok(()) }
}

/// Finds out whether a runner's sandboxes can be made on this host.
///
/// # Errors
/// With what is missing and how to get it.
pub fn check(runner: &Runner) -> Result<(), String> {
    match runner.driver {
        RunnerDriver::Sandbox => sandbox::check(runner),
        RunnerDriver::Docker => engine::check("docker"),
        RunnerDriver::Podman => engine::check("podman"),
    }
}

/// Runs a program that only shows whether something works: how it ended, and what it complained about.
fn try_out(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    Running::start(command, ChildLimits::default(), &Bounds::new(TRIAL, Cancel::default()))?.finish()
}
