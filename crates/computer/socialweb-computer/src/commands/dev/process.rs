//! Starts, finds and stops the daemon that runs the local development environment.
//!
//! The daemon holds a POSIX lock on a file, and the kernel reports the holder's PID. Unlike a PID file, this cannot be
//! stale after a crash, a reboot or a copy of the directory. Child processes do not inherit the lock.

use super::environment::Environment;
use anyhow::{Context, Result, ensure};
use os_linux::process::{DetachedOptions, Process, ProcessId, spawn_detached, start_ticks};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{FlockType, Resource, fcntl_getlk, getrlimit};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

const LOCK_FILE: &str = "daemon.lock";
/// How long to wait after SIGTERM, and again after SIGKILL.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Marks the calling process as the daemon until the returned file is dropped.
pub(super) fn register(environment: &Environment) -> Result<File> {
    let path = environment.directory.join(LOCK_FILE);
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).context("the environment is already running")?;
    Ok(file)
}

/// Returns the running daemon. The daemon itself must not call this, because closing the file would release its lock.
pub(super) fn find(environment: &Environment) -> Result<Option<Process>> {
    let path = environment.directory.join(LOCK_FILE);
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let Some(pid) = lock_holder(&file)? else { return Ok(None) };
    let Some(start_ticks) = start_ticks(pid)? else { return Ok(None) };
    let process = Process::open(ProcessId { pid, start_ticks })?;
    // If the PID still holds the lock, it was not reused before the pidfd was opened.
    Ok(if lock_holder(&file)? == Some(pid) { process } else { None })
}

fn lock_holder(file: &File) -> Result<Option<u32>> {
    let Some(lock) = fcntl_getlk(file, &FlockType::WriteLock.into())? else { return Ok(None) };
    let pid = lock.pid.and_then(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok());
    pid.map(Some).context("the environment is running in another container or on another host; run this command there")
}

/// Starts the daemon in its own session, with a new log.
pub(super) fn spawn(environment: &Environment, guest_image: Option<&Path>, serve_flags: &[String]) -> Result<Process> {
    // The server writes this file once all of its listeners are up, so an old one would signal readiness too early.
    let _ = fs::remove_file(environment.server_paths.admin_kubeconfig()?);
    let log_file = environment.log_file();
    let _ = fs::rename(&log_file, log_file.with_extension("log.1"));
    let log = File::options()
        .create(true)
        .append(true)
        .open(&log_file)
        .with_context(|| format!("cannot create {}", log_file.display()))?;

    let mut command = Command::new(std::env::current_exe().context("cannot locate this program")?);
    command.args(["dev", "daemon", "--state"]).arg(environment.directory.parent().expect("the path ends in `dev`"));
    if let Some(directory) = guest_image {
        command.arg("--guest-image").arg(directory);
    }
    command.arg("--cache").arg(environment.server_paths.cache()?).arg("--").args(serve_flags);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let max_file_bytes = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
    spawn_detached(&mut command, DetachedOptions { max_file_bytes }).context("cannot start the background process")
}

/// Sends SIGTERM, then SIGKILL if necessary, and waits for the exit.
pub(super) fn stop(daemon: &Process) -> Result<()> {
    let failed = || format!("cannot stop process {}", daemon.id().pid);
    daemon.terminate().with_context(failed)?;
    if !daemon.wait_ended(EXIT_TIMEOUT)? {
        daemon.kill().with_context(failed)?;
        ensure!(daemon.wait_ended(EXIT_TIMEOUT)?, failed());
    }
    Ok(())
}
