//! Runs a helper program with a timeout and captures its output in files.

use crate::{Error, files};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
const MAX_LOG_EXCERPT_BYTES: u64 = 2000;

/// The result of a program that has exited.
pub(crate) struct Output {
    pub stdout: String,
    /// The error output or the exit status, if the program failed.
    pub failure: Option<String>,
}

/// Runs `command` and returns its standard output. Temporary files are created in `dir`.
pub fn run(command: &mut Command, dir: &Path, timeout: Duration) -> Result<String, Error> {
    let Output { stdout, failure } = run_to_end(command, dir, timeout)?;
    match failure {
        Some(detail) => {
            Err(Error::ProgramFailed { program: command.get_program().to_string_lossy().into_owned(), detail })
        }
        None => Ok(stdout),
    }
}

/// Like [`run`], but a nonzero exit status is not an error.
pub(crate) fn run_to_end(command: &mut Command, dir: &Path, timeout: Duration) -> Result<Output, Error> {
    let name = command.get_program().to_string_lossy().into_owned();
    let (stdout_path, stderr_path) = (files::temp_path(dir), files::temp_path(dir));
    let result = run_with_output_files(command, &name, &stdout_path, &stderr_path, timeout);
    files::remove(&stdout_path)?;
    files::remove(&stderr_path)?;
    result
}

fn run_with_output_files(
    command: &mut Command,
    name: &str,
    stdout_path: &Path,
    stderr_path: &Path,
    timeout: Duration,
) -> Result<Output, Error> {
    let started_at = Instant::now();
    let mut child = command
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(files::create(stdout_path, 0o600)?)
        .stderr(files::create(stderr_path, 0o600)?)
        .spawn()
        .map_err(|source| Error::Program { program: name.to_owned(), source })?;
    let status = loop {
        match child.try_wait().map_err(|source| Error::Program { program: name.to_owned(), source })? {
            Some(status) => break status,
            None if started_at.elapsed() >= timeout => {
                // The child may have exited in the meantime.
                let _ = child.kill();
                let _ = child.wait();
                let detail = format!("it took longer than {timeout:?}");
                return Err(Error::ProgramFailed { program: name.to_owned(), detail });
            }
            None => std::thread::sleep(POLL_INTERVAL),
        }
    };
    let failure = (!status.success()).then(|| {
        let stderr = files::read_tail(stderr_path, MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
        if stderr.trim().is_empty() { status.to_string() } else { stderr.trim().replace('\n', "; ") }
    });
    if fs::metadata(stdout_path).map_err(Error::file("read", stdout_path))?.len() > MAX_OUTPUT_BYTES {
        let detail = format!("it printed more than {MAX_OUTPUT_BYTES} bytes");
        return Err(Error::ProgramFailed { program: name.to_owned(), detail });
    }
    let stdout = fs::read_to_string(stdout_path).map_err(Error::file("read", stdout_path))?;
    Ok(Output { stdout, failure })
}
