//! Starts and stops `socialweb-computer serve`.

use crate::Artifacts;
use crate::in_process::InProcess;
use crate::program;
use crate::simulation::SimulatedHost;
use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Context, Result, bail, ensure};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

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
    pub(crate) is_in_process: bool,
    /// Replaces the VMs.
    pub(crate) simulated_host: Option<SimulatedHost>,
}

/// A running server. Dropping it kills the server but not its machines.
#[derive(Debug)]
pub(crate) enum Server {
    Child(ChildServer),
    InProcess(InProcess),
}

impl Server {
    /// Starts the server and waits until it is ready.
    pub(crate) fn start(artifacts: &Artifacts, directory: &Path, launch: &LaunchOptions) -> Result<Self> {
        if launch.simulated_host.is_none() {
            crate::acquire_vm_slot()?;
        }
        if !launch.is_in_process {
            return ChildServer::start(artifacts, directory, launch).map(Self::Child);
        }
        ensure!(launch.launcher.is_empty() && !launch.installed, "this server needs a process of its own");
        InProcess::server(&serve_flags(artifacts, directory, launch), &log_file(directory)).map(Self::InProcess)
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        match self {
            Self::Child(server) => Ok(server.child.id()),
            Self::InProcess(_) => bail!("the server has no process of its own"),
        }
    }

    /// Stops the server as SIGTERM does, and requires success.
    pub(crate) fn stop(self) -> Result<()> {
        match self {
            Self::Child(server) => server.stop(),
            Self::InProcess(server) => server.stop(),
        }
    }
}

fn serve_flags(artifacts: &Artifacts, directory: &Path, launch: &LaunchOptions) -> Vec<String> {
    // Launchers read the state directory from its position.
    let mut flags = vec!["--state".to_owned(), state(directory).display().to_string()];
    if !launch.installed {
        flags.push(format!("--agent={}", artifacts.agent.display()));
    }
    match &launch.simulated_host {
        Some(host) => flags.push(host.flag()),
        None => flags.push(format!("--image={}", artifacts.image.display())),
    }
    flags.extend_from_slice(&launch.flags);
    flags
}

#[derive(Debug)]
pub(crate) struct ChildServer {
    child: Child,
}

impl ChildServer {
    fn start(artifacts: &Artifacts, directory: &Path, launch: &LaunchOptions) -> Result<Self> {
        let state = state(directory);
        // The server writes this file when it is ready, so remove the one from an earlier run.
        let admin_kubeconfig = state.join("admin.kubeconfig");
        let _ = fs::remove_file(&admin_kubeconfig);
        let log = File::options().create(true).append(true).open(log_file(directory))?;
        let mut argv = launch.launcher.iter().map(Path::new).chain([artifacts.program.as_path()]);
        let mut command = Command::new(argv.next().context("the command is empty")?);
        command.args(argv).arg("serve").args(serve_flags(artifacts, directory, launch));
        if launch.installed {
            command.current_dir(directory).env_remove("SOCIALWEB_AGENT");
        }
        let child = command
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("{} cannot be started", artifacts.program.display()))?;
        let mut server = Self { child };
        until("the control plane", WAIT_TIMEOUT, || {
            ensure!(server.child.try_wait()?.is_none(), "`serve` exited");
            Ok(admin_kubeconfig.exists() && state.join("address").exists())
        })?;
        Ok(server)
    }

    /// Sends SIGTERM and waits for a successful exit.
    fn stop(mut self) -> Result<()> {
        program::stop_server(&mut self.child, "control plane")
    }
}

impl Drop for ChildServer {
    fn drop(&mut self) {
        program::kill_server(&mut self.child);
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

pub(crate) fn log_file(directory: &Path) -> PathBuf {
    directory.join("serve.log")
}
