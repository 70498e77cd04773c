//! HostProcess objects, which describe the long-lived processes of an installation.
//!
//! The facts come from the service manager, the VMs' records and the kernel. [`mirror`](crate::mirror) stores the
//! objects.

use crate::error::Result;
use crate::installation::Installation;
use crate::manager::{ManagerKind, Phase};
use crate::service_id::ServiceId;
use api::host_process::{GROUP, KIND, Report, VERSION};
use os_linux::process::{Process, ProcessId, start_ticks};
use runtime::IoContext;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub use api::host_process::ProcessType;

/// A process that the server has started and recorded, and that outlives it.
#[derive(Clone, Debug)]
pub struct Child {
    /// Its purpose.
    pub kind: ProcessType,
    /// A name that is unique among the children of its kind.
    pub name: String,
    /// Its PID and start time.
    pub id: ProcessId,
    /// The executable that it should run.
    pub expected_executable: PathBuf,
}

impl Child {
    /// Whether the process exists. One whose state is unknown counts as running.
    pub(crate) fn is_running(&self) -> bool {
        !matches!(Process::open(self.id), Ok(None))
    }
}

/// Lists the recorded children of the server that has the given state directory.
pub type ListChildren = fn(&Path) -> io::Result<Vec<Child>>;

/// One long-lived process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceProcess {
    /// A name that is unique on the host, such as `gateway-server`.
    pub name: String,
    /// The installation to which it belongs.
    pub service: ServiceId,
    /// The manager of that installation.
    pub manager: ManagerKind,
    /// Its purpose.
    pub kind: ProcessType,
    /// Its state.
    pub phase: Phase,
    /// Its PID, while it exists.
    pub pid: Option<u32>,
    /// The file that it executes, if the caller may read that.
    pub executable: Option<PathBuf>,
}

impl ServiceProcess {
    /// Returns the name of the object. It starts with the host's, because several hosts can share one store.
    pub(crate) fn object_name(&self) -> String {
        format!("{}.{}", host_name(), self.name)
    }

    /// Returns the API object.
    pub fn to_object(&self) -> Value {
        let mut report = Report::new(self.kind);
        report.spec.host = host_name();
        report.spec.role = self.service.kind().as_str().to_owned();
        report.spec.manager = self.manager.to_string();
        report.status.phase = format!("{:?}", self.phase);
        report.status.pid = self.pid;
        report.status.executable = self.executable.as_ref().map(|path| path.to_string_lossy().into_owned());
        json!({
            "apiVersion": format!("{GROUP}/{VERSION}"),
            "kind": KIND,
            "metadata": {"name": self.object_name()},
            "spec": report.spec,
            "status": report.status,
        })
    }
}

/// The processes of one installation.
pub(crate) struct Processes<'a> {
    pub(crate) service: &'a ServiceId,
    pub(crate) manager: ManagerKind,
    pub(crate) supervisor_pid: Option<u32>,
    pub(crate) server: (Phase, Option<u32>),
    pub(crate) children: &'a [Child],
}

impl Processes<'_> {
    pub(crate) fn describe(&self) -> Vec<ServiceProcess> {
        let describe = |kind, name: &str, (phase, pid): (Phase, Option<u32>)| ServiceProcess {
            name: format!("{}-{}", self.service.label(), dns_label(name)),
            service: self.service.clone(),
            manager: self.manager,
            kind,
            phase,
            pid,
            executable: pid.and_then(|pid| fs::read_link(executable_link(pid)).ok()),
        };
        let supervisor =
            self.supervisor_pid.map(|pid| describe(ProcessType::Supervisor, "supervisor", (Phase::Running, Some(pid))));
        let children = self.children.iter().map(|child| {
            let prefix = match child.kind {
                ProcessType::Vm => "vm-",
                ProcessType::Network => "network-",
                ProcessType::Supervisor | ProcessType::Server => "",
            };
            let state = if child.is_running() { (Phase::Running, Some(child.id.pid)) } else { (Phase::Failed, None) };
            describe(child.kind, &format!("{prefix}{}", child.name), state)
        });
        supervisor.into_iter().chain([describe(ProcessType::Server, "server", self.server)]).chain(children).collect()
    }
}

/// Lists the processes of an installation. It works while the server is down.
pub fn list(installation: &Installation, list_children: ListChildren) -> Result<Vec<ServiceProcess>> {
    let status = installation.manager.status()?;
    let state_dir = installation.state_dir();
    let processes = Processes {
        service: &installation.layout.id,
        manager: installation.manager_kind(),
        supervisor_pid: status.supervisor_pid,
        server: (status.phase, status.pid),
        children: &list_children(state_dir).path_context("list the VMs in", state_dir)?,
    };
    Ok(processes.describe())
}

/// This host's name, in a form that is valid in the name of an object.
pub(crate) fn host_name() -> String {
    let name = dns_label(&rustix::system::uname().nodename().to_string_lossy());
    if name.is_empty() { "localhost".to_owned() } else { name }
}

fn dns_label(text: &str) -> String {
    text.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-").trim_matches('-').to_owned()
}

pub(crate) fn executable_link(pid: u32) -> PathBuf {
    format!("/proc/{pid}/exe").into()
}

/// Opens the process that currently has a PID.
pub(crate) fn open(pid: u32) -> io::Result<Option<Process>> {
    start_ticks(pid)?.map_or(Ok(None), |start_ticks| Process::open(ProcessId { pid, start_ticks }))
}

/// Returns the first number in a line of `/proc/PID/status`.
pub(crate) fn status_field(pid: u32, name: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.split_whitespace().next()?.parse().ok())
}
