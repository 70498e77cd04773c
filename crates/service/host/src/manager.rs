//! The interface to the service manager, which runs the server and holds its listening sockets across restarts.

mod supervised;
mod systemd;

use crate::error::{Error, Result};
use crate::layout::ServiceLayout;
use crate::service_id::ServiceId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The maximum number of sockets that a manager holds. Their names must fit into one environment variable.
pub(crate) const MAX_STORED_SOCKETS: usize = 2048;
/// The time between SIGTERM and SIGKILL.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a server that has exited is started again.
pub(crate) const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a server must keep running after it has reported that it is ready.
const MIN_READY_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ManagerKind {
    /// A system unit, which starts at boot
    Systemd,
    /// This program's own supervisor, for hosts without systemd
    Supervisor,
}

impl fmt::Display for ManagerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Systemd => "systemd",
            Self::Supervisor => "supervisor",
        })
    }
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It is starting or restarting, and has not reported that it is ready.
    Starting,
    /// It is running, and ready.
    Running,
    /// It has exited unexpectedly.
    Failed,
    /// It has been stopped.
    Stopped,
}

/// The command that runs a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ServiceSpec {
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
    pub(crate) user: String,
    pub(crate) home: PathBuf,
    /// The service whose [VM resources](crate::vm_resources) the server gets. An installation with `--root` has none.
    #[serde(default)]
    pub(crate) vm_resources: Option<ServiceId>,
}

/// The state of a server, as its manager reports it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) phase: Phase,
    pub(crate) pid: Option<u32>,
    /// How the last process ended, such as `exited with code 1`.
    pub(crate) last_exit: Option<String>,
    pub(crate) supervisor_pid: Option<u32>,
}

impl Status {
    const STOPPED: Self = Self { phase: Phase::Stopped, pid: None, last_exit: None, supervisor_pid: None };
}

pub(crate) trait ServiceManager {
    /// Whether the manager's definition of the service matches `spec`.
    fn is_registered(&self, spec: &ServiceSpec) -> Result<bool>;

    /// Defines the service, without starting it.
    fn register(&self, spec: &ServiceSpec) -> Result<()>;

    /// Replaces a definition that another release has written. A disabled service stays disabled.
    fn update(&self, _spec: &ServiceSpec) -> Result<()> {
        Ok(())
    }

    /// Removes the definition of a stopped service.
    fn unregister(&self) -> Result<()>;

    /// Begins to stop the server if it is running, and then to start it. The phase is `Starting` on return, unless the
    /// new process is already ready or has failed. The sockets stay open. A server that can
    /// [hand over](socket_handover::successor) may keep running beside the new one.
    fn restart(&self, spec: &ServiceSpec) -> Result<()>;

    /// Stops the server, closes its sockets and waits for both. VMs keep running.
    fn stop(&self) -> Result<()>;

    fn status(&self) -> Result<Status>;

    /// The PIDs of the server and of all processes that it or its predecessors have started.
    fn members(&self) -> Result<Vec<u32>>;

    /// The last lines of the server's output, or nothing if they cannot be read.
    fn log_tail(&self) -> String;
}

pub(crate) fn open(kind: ManagerKind, layout: &ServiceLayout) -> Box<dyn ServiceManager> {
    match kind {
        ManagerKind::Systemd => Box::new(systemd::Systemd::new(layout.clone())),
        ManagerKind::Supervisor => Box::new(supervised::Supervised::new(layout.clone())),
    }
}

/// Restarts a server, and waits until one process has been ready for [`MIN_READY_TIME`].
pub(crate) fn restart_and_wait(manager: &dyn ServiceManager, spec: &ServiceSpec, timeout: Duration) -> Result<()> {
    manager.restart(spec)?;
    let started = Instant::now();
    let mut ready: Option<(Option<u32>, Instant)> = None;
    let reason = loop {
        let status = manager.status()?;
        match (status.phase, ready) {
            (Phase::Starting, None) if started.elapsed() < timeout => {}
            (Phase::Starting, None) => break format!("did not become ready within {} s", timeout.as_secs()),
            (Phase::Running, None) => ready = Some((status.pid, Instant::now())),
            (Phase::Running, Some((pid, since))) if pid == status.pid => {
                if since.elapsed() >= MIN_READY_TIME {
                    return Ok(());
                }
            }
            _ => break status.last_exit.unwrap_or_else(|| "stopped".to_owned()),
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let log: String = manager.log_tail().lines().map(|line| format!("\n    {line}")).collect();
    Err(Error::NotReady(format!("the server {reason}. The log ends with:{log}")))
}
