//! Runs one server as a child process.

use crate::Wait;
use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Returns a free port on a random loopback address other than 127.0.0.1.
pub(crate) fn free_address() -> Result<SocketAddr> {
    let [a, b, c, ..] = RandomState::new().hash_one(()).to_le_bytes().map(|byte| byte.clamp(1, 254));
    Ok(TcpListener::bind((Ipv4Addr::new(127, a, b, c), 0))?.local_addr()?)
}

/// Runs `command` with `input` on stdin, and fails with its stderr unless it succeeds. Returns its trimmed stdout.
pub(crate) fn run(command: &mut Command, input: &str) -> Result<String> {
    let program = command.get_program().display().to_string();
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {program}"))?;
    child.stdin.take().context("the child has no stdin")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A running server. Dropping it sends `stop_signal` and waits for the exit.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
    stop_signal: Signal,
}

impl Process {
    /// Starts `command`, with its output in a new file `log`.
    pub(crate) fn spawn(command: &mut Command, log: &Path, stop_signal: Signal) -> Result<Self> {
        let output = File::create(log)?;
        let child = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn();
        let child = child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Self { child, log: log.to_owned(), stop_signal })
    }

    /// Waits until the server has logged `text`.
    pub(crate) fn wait_for_log(&mut self, text: &str) -> Result<()> {
        let wait = Wait::new(text);
        loop {
            let log = String::from_utf8_lossy(&fs::read(&self.log)?).into_owned();
            if log.contains(text) {
                return Ok(());
            }
            ensure!(self.child.try_wait()?.is_none(), "the server has exited:\n{log}");
            std::thread::sleep(wait.next_interval(&format_args!("the log is\n{log}"))?);
        }
    }

    /// Sends `signal` to the server and then to its children.
    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        // After the server has been reaped, its ID may belong to another process.
        if self.child.try_wait()?.is_some() {
            bail!("the server has exited");
        }
        kill_process(Pid::from_child(&self.child), signal)?;
        let parent_line = format!("\nPPid:\t{}\n", self.child.id());
        for entry in fs::read_dir("/proc")?.flatten() {
            if let Some(pid) = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?))
                && fs::read_to_string(entry.path().join("status")).is_ok_and(|status| status.contains(&parent_line))
            {
                // The child may have just exited.
                let _ = kill_process(pid, signal);
            }
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // These fail only if the server has exited.
        let _ = self.signal(Signal::CONT);
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.child), self.stop_signal);
        }
        let _ = self.child.wait();
    }
}
