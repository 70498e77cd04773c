//! Child processes that end with the benchmark, and the resource usage of any process.

use anyhow::{Context, Result, ensure};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The unit of the CPU times in `/proc` (`USER_HZ`).
const CPU_TICK: Duration = Duration::from_millis(10);
const LOG_TAIL_LINES: usize = 10;

/// A process that writes its standard error to a file, and is killed on drop.
pub(crate) struct LoggedProcess {
    child: Child,
    log_file: PathBuf,
}

impl LoggedProcess {
    pub(crate) fn spawn(command: &mut Command, log_file: &Path) -> Result<Self> {
        let child = command.stdout(Stdio::null()).stderr(File::create(log_file)?).spawn();
        let child = child.with_context(|| format!("{} cannot be started", command.get_program().display()))?;
        Ok(Self { child, log_file: log_file.to_owned() })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Fails with the end of the log if the process has exited.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        let status = self.child.try_wait()?;
        ensure!(status.is_none(), "it exited with {status:?}:\n{}", self.log_tail());
        Ok(())
    }

    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log_file).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for LoggedProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the user and system time of a process.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // `utime` and `stime` are the 12th and 13th fields after the command name.
    let fields = stat.rsplit_once(')').context("invalid /proc/PID/stat")?.1.split_whitespace();
    Ok(CPU_TICK * fields.skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>()?)
}

/// Returns the number of sockets that a process has open.
pub(crate) fn socket_count(pid: u32) -> Result<usize> {
    // A descriptor may close while the directory is read.
    let targets = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().flat_map(|entry| fs::read_link(entry.path()));
    Ok(targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count())
}

/// Returns a size in `/proc/PID/status`, such as `VmRSS`, in KiB.
pub(crate) fn memory_kib(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.split_whitespace().next());
    Ok(value.with_context(|| format!("/proc/{pid}/status has no {field}"))?.parse()?)
}
