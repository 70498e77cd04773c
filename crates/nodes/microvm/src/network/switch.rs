//! Starts and configures the *switch* of a cluster: the process that forwards frames between its machines, and limits
//! their bandwidth.
//!
//! The switch runs the control plane's own executable, confined like a VMM. It outlives the control plane, so a later
//! release must keep to the commands of [`control`].

mod control;
mod ports;
mod routes;
mod seccomp;
#[cfg(test)]
mod tests;

pub(super) use control::MachineSpec;

use super::process::Helper;
use super::{Links, egress, filtered_socket_pair, nat};
use crate::monitor::Monitor;
use crate::sandbox::{self, cgroup};
use crate::{Error, HostOptions};
use control::{Command, Socket};
use os_linux::jail::Network;
use os_linux::process::{Process, ProcessId};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

/// The first argument of the process.
const PROGRAM_NAME: &str = "socialweb-switch";
/// The memory holds a full queue for each of a cluster's 256 Pod ranges.
const LIMITS: cgroup::Limits = cgroup::Limits { memory_mib: 1024, cpus: 1, tasks: 32 };

static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Runs the switch of a cluster's network, if a [`HostProvider`](crate::HostProvider) has started this process as one.
/// Otherwise returns `None`, and lets providers start this executable as a switch. Call it first in `main`.
///
/// Without this call, a cluster's machines share a hub, on which each receives the traffic of all others, and their
/// network bandwidth cannot be limited.
pub fn run_switch_if_invoked() -> Option<ExitCode> {
    if std::env::args_os().next().is_none_or(|name| name != PROGRAM_NAME) {
        IS_AVAILABLE.store(true, Ordering::Relaxed);
        return None;
    }
    // The name only helps to tell this process from the control plane.
    let _ = rustix::thread::set_name(c"sw-switch");
    let listener = seccomp::install().and_then(|()| io::stdin().as_fd().try_clone_to_owned());
    match listener.and_then(|listener| control::serve(listener.into())) {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("{error}");
            Some(ExitCode::FAILURE)
        }
    }
}

pub(super) fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

/// The switch of the network in `dir`.
pub(super) fn helper(dir: &Path) -> Helper {
    Helper { dir: dir.join("switch"), log_file: "switch.log", description: "the cluster's switch", limits: LIMITS }
}

/// Returns the ID of the switch for `dir`. If it is not running, starts it and connects it to the hub.
pub(super) fn ensure_running(
    dir: &Path,
    network_process: ProcessId,
    options: &HostOptions,
) -> Result<ProcessId, Error> {
    if !is_available() {
        let message = "a limit on network bandwidth needs a program that calls `microvm::run_switch_if_invoked`";
        return Err(Error::Request(message.to_owned()));
    }
    let helper = helper(dir);
    helper.ensure_running(options, || {
        let program = find_program(&helper.dir).map_err(Error::file("provide the switch's executable in", dir))?;
        let mut command = std::process::Command::new(&program);
        command.arg0(PROGRAM_NAME).arg(helper.name_argument()).env_clear().current_dir("/").stdin(helper.listen()?);
        let id = helper.spawn(command, sandbox::qemu_jail(&program, Network::Empty), Vec::new(), options)?;

        let trunk = filtered_socket_pair(&egress::CLUSTER_FILTER);
        let (switch_end, hub_end) = trunk.map_err(Error::file("create the link to the hub of", dir))?;
        nat::add_hub_link(dir, &format!("switch/{}/{}", id.pid, id.start_ticks), hub_end, options)?;
        helper.with_monitor(options, |monitor| {
            let process = Process::open(network_process)?.ok_or(io::Error::other("the network process has exited"))?;
            send(monitor, &Command::ExitWithProcess {}, Some(process.as_fd().try_clone_to_owned()?))?;
            send(monitor, &Command::SetHubLink {}, Some(switch_end))
        })?;
        Ok(id)
    })
}

/// Returns this process's executable. Copies it to `dir` if it has been replaced, or if other users may not run it.
fn find_program(dir: &Path) -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    if fs::metadata(&path).is_ok_and(|file| file.permissions().mode() & 0o005 == 0o005) {
        return Ok(path);
    }
    let copy = dir.join(PROGRAM_NAME);
    durable_files::remove_if_exists(&copy)?;
    // Linux does not run a file that is open for writing. If this process wrote it, a concurrent fork could keep it open.
    let mut command = std::process::Command::new("cp");
    if !command.arg("/dev/stdin").arg(&copy).stdin(fs::File::open("/proc/self/exe")?).status()?.success() {
        return Err(io::Error::other("cp failed"));
    }
    fs::set_permissions(&copy, Permissions::from_mode(0o755))?;
    Ok(copy)
}

/// Connects a machine's links to the switch. Returns the sockets that remain for its NAT and for the hub.
pub(super) fn add_machine(
    dir: &Path,
    machine: MachineSpec,
    links: Links,
    options: &HostOptions,
) -> Result<(OwnedFd, Option<OwnedFd>), Error> {
    helper(dir).with_monitor(options, |monitor| send_machine(monitor, machine, links))
}

fn send_machine(monitor: &mut Monitor, machine: MachineSpec, links: Links) -> io::Result<(OwnedFd, Option<OwnedFd>)> {
    let Links { mut uplink, cluster, uplink_filter } = links;
    let mut pass = |role, socket| send(monitor, &Command::PassSocket { role }, Some(socket));
    if machine.bytes_per_second.is_some() {
        // The second filter applies the egress rules to the switch itself.
        let (switch_end, nat_end) = filtered_socket_pair(&uplink_filter)?;
        pass(Socket::Uplink, std::mem::replace(&mut uplink, nat_end))?;
        pass(Socket::Nat, switch_end)?;
    }
    let hub_link = match machine.pod_cidr {
        Some(_) => pass(Socket::Cluster, cluster).map(|()| None)?,
        None => Some(cluster),
    };
    send(monitor, &Command::AddMachine(machine), None)?;
    Ok((uplink, hub_link))
}

/// Closes a machine's links. The switch may have exited, or may not have the machine.
pub(super) fn remove_machine(dir: &Path, machine_id: &str, options: &HostOptions) {
    let command = Command::RemoveMachine { id: machine_id.to_owned() };
    let _ = helper(dir).with_monitor(options, |monitor| send(monitor, &command, None));
}

fn send(monitor: &mut Monitor, command: &Command, descriptor: Option<OwnedFd>) -> io::Result<()> {
    let message = serde_json::to_value(command)?;
    monitor.execute(message["execute"].as_str().unwrap_or_default(), &message["arguments"], descriptor).map(drop)
}
