//! Starts, finds and stops the `bao server` process of a directory.
//!
//! The process is detached, so it survives a crash of its parent. It is identified by its owner and by the path of its
//! configuration file in its arguments. A PID file could be stale, or missing after a crash.

use crate::Error;
use os_linux::process::{DetachedOptions, Process, ProcessId, find_by_argument, spawn_detached};
use rustix::process::{Resource, getrlimit};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use supervision::output::{self, Output};

pub(super) const CONFIG_FILE: &str = "config.json";
/// A symbolic link to the executable that was last started.
const EXECUTABLE_LINK: &str = "executable";
/// The process appends to this file, and [`drain_output`] moves its content to the log.
const OUTPUT_FILE: &str = "output";
const LOG_FILE: &str = "openbao.log";
const MAX_LOG_BYTES: u64 = 8 << 20;
const LOG_TAIL_BYTES: usize = 400;
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

fn config_argument(directory: &Path) -> io::Result<String> {
    Ok(format!("-config={}", directory.canonicalize()?.join(CONFIG_FILE).display()))
}

/// Returns the server process of `directory`, if it is running, and the executable with which it was started.
pub fn find_server(directory: &Path) -> io::Result<Option<(ProcessId, PathBuf)>> {
    let executable = match fs::read_link(directory.join(EXECUTABLE_LINK)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let owner = directory.metadata()?.uid();
    let is_owned = |id: &ProcessId| fs::metadata(format!("/proc/{}", id.pid)).is_ok_and(|found| found.uid() == owner);
    Ok(find_by_argument(&config_argument(directory)?)?.into_iter().find(is_owned).map(|id| (id, executable)))
}

/// Stops the server process of `directory`, if it is running, and waits for its exit.
pub fn stop_server(directory: &Path) -> io::Result<()> {
    let process = find_server(directory)?.map(|(id, _)| Process::open(id)).transpose()?.flatten();
    process.as_ref().map_or(Ok(()), stop)
}

pub(super) fn stop(process: &Process) -> io::Result<()> {
    process.terminate()?;
    if !process.wait_ended(STOP_TIMEOUT)? {
        process.kill()?;
        process.wait_ended(STOP_TIMEOUT)?;
    }
    let _ = process.reap();
    Ok(())
}

pub(super) fn spawn(directory: &Path, executable: &Path) -> io::Result<Process> {
    let link = directory.join(EXECUTABLE_LINK);
    // If the link cannot be removed, creating it reports the error.
    let _ = fs::remove_file(&link);
    std::os::unix::fs::symlink(executable, link)?;
    let output = File::options().create(true).append(true).open(directory.join(OUTPUT_FILE))?;
    let mut command = Command::new(executable);
    command.arg("server").arg(config_argument(directory)?).current_dir(directory).env_clear().env("HOME", directory);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    spawn_detached(
        &mut command,
        DetachedOptions { max_file_bytes: getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX) },
    )
}

/// Moves the process's output to the size-limited log. A pipe would break when this process exits.
pub(super) fn drain_output(directory: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(directory.join(OUTPUT_FILE))?;
    if file.metadata()?.len() > 0 {
        Output::open(&directory.join(LOG_FILE), MAX_LOG_BYTES)?.copy(&file);
        file.set_len(0)?;
    }
    Ok(())
}

/// Describes a process that exited before it served a request.
pub(super) fn startup_error(directory: &Path) -> Error {
    let log = directory.join(LOG_FILE);
    let tail = output::tail(&log, LOG_TAIL_BYTES).unwrap_or_default();
    let tail = String::from_utf8_lossy(&tail);
    let last_line = tail.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no output");
    Error::Invalid(format!("OpenBao exited at startup: {last_line}. It must be 2.7 or later. See {}", log.display()))
}

/// Returns the absolute path of the executable.
pub(super) fn locate(executable: Option<&Path>) -> Result<PathBuf, Error> {
    let missing = |_| Error::Invalid("`bao` is not in PATH; install OpenBao, or pass --openbao-executable".to_owned());
    let path = match executable {
        Some(path) => path.to_owned(),
        None => which::which("bao").map_err(missing)?,
    };
    path.canonicalize().map_err(Error::io("find OpenBao's executable", &path))
}
