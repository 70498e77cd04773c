//! Starts and stops `socialweb-computer serve`.

use crate::Artifacts;
use crate::program;
use crate::wait::until;
use anyhow::{Context, Result, ensure};
use os_linux::process::{Process, ProcessId, start_ticks};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of log lines to print after a failure.
const LOG_TAIL_LINES: usize = 80;

/// How `serve` is started.
#[derive(Debug, Default)]
pub(crate) struct LaunchOptions {
    /// A wrapper command, such as `prlimit`, that runs the program. It may be empty.
    pub(crate) launcher: Vec<String>,
    /// Additional flags.
    pub(crate) flags: Vec<String>,
    /// Whether the program is an installed build, which finds its node agent without `--agent`.
    pub(crate) installed: bool,
}

/// A running `serve`. Dropping it kills the server but not its VMs.
#[derive(Debug)]
pub(crate) struct Server {
    child: Child,
}

impl Server {
    /// Starts the server and waits until it is ready.
    pub(crate) fn start(artifacts: &Artifacts, directory: &Path, launch: &LaunchOptions) -> Result<Self> {
        let state = state(directory);
        // The server writes this file when it is ready, so remove the one from an earlier run.
        let admin_kubeconfig = state.join("admin.kubeconfig");
        let _ = fs::remove_file(&admin_kubeconfig);
        let log = File::options().create(true).append(true).open(log_file(directory))?;
        let mut argv = launch.launcher.iter().map(Path::new).chain([artifacts.program.as_path()]);
        let mut command = Command::new(argv.next().context("the command is empty")?);
        command.args(argv).args(["serve", "--state"]).arg(&state);
        if launch.installed {
            command.current_dir(directory).env_remove("SOCIALWEB_AGENT");
        } else {
            command.arg("--agent").arg(&artifacts.agent);
        }
        let child = command
            .args([Path::new("--image"), &artifacts.image])
            .args(&launch.flags)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("{} cannot be started", artifacts.program.display()))?;
        let mut server = Self { child };
        until("the control plane", START_TIMEOUT, || {
            ensure!(server.child.try_wait()?.is_none(), "`serve` exited");
            Ok(admin_kubeconfig.exists() && state.join("address").exists())
        })?;
        Ok(server)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub(crate) fn stop(mut self) -> Result<()> {
        let pid = self.child.id();
        let ticks = start_ticks(pid)?.context("the control plane exited unexpectedly")?;
        Process::open(ProcessId { pid, start_ticks: ticks })?.context("the control plane exited")?.terminate()?;
        let status = program::wait_or_kill(&mut self.child, STOP_TIMEOUT)?.context("the control plane did not stop")?;
        ensure!(status.success(), "the control plane stopped with {status}");
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The server's state directory.
pub(crate) fn state(directory: &Path) -> PathBuf {
    directory.join("state")
}

/// The tail of the server's log.
pub(crate) fn log_tail(directory: &Path) -> String {
    let log = fs::read_to_string(log_file(directory)).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

fn log_file(directory: &Path) -> PathBuf {
    directory.join("serve.log")
}
