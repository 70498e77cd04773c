//! The launcher: a short-lived process that receives the stored sockets, switches to the server's account, and
//! executes the server.
//!
//! `sd_listen_fds(3)` requires the sockets to be descriptors 3, 4 and so on, and `LISTEN_PID` to be the server's PID. A
//! new process has only descriptors 0 to 2, so the kernel assigns those numbers as the sockets arrive on stdin.

use super::SUBCOMMAND;
use crate::account::Account;
use crate::error::{Error, Result};
use crate::manager::ServiceSpec;
use crate::vm_resources;
use runtime::IoContext;
use rustix::io::FdFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use rustix::process::Signal;
use rustix::thread::{CapabilitySet, CapabilitySets};
use socket_handover::message;
use std::collections::BTreeMap;
use std::io::{self, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The argument that selects the launcher.
pub(super) const LAUNCH: &str = "launch";
/// The `PATH` of a server, as in systemd.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const FIRST_SOCKET_FD: usize = 3;

/// Starts a server through the launcher. The server gets SIGTERM when the calling thread exits.
pub(crate) fn spawn(
    spec: &ServiceSpec,
    notify_address: Option<&str>,
    sockets: &BTreeMap<String, OwnedFd>,
    output: &PipeWriter,
) -> io::Result<Child> {
    let (sender, receiver) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    // This path works even if the executable has been deleted.
    let child = Command::new("/proc/self/exe")
        .args([SUBCOMMAND, LAUNCH, &serde_json::to_string(spec)?])
        .env_clear()
        .env("PATH", SEARCH_PATH)
        .env("HOME", &spec.home)
        .envs(notify_address.map(|address| ("NOTIFY_SOCKET", address)))
        .current_dir("/")
        .stdin(receiver)
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .spawn()?;
    // Sending fails if the launcher has exited, which the caller learns from the child's status.
    let _ = sockets.iter().try_for_each(|(name, socket)| message::send(sender.as_fd(), name, Some(socket.as_fd())));
    Ok(child)
}

/// Runs the launcher. It returns only after an error.
pub(super) fn run(spec: &str) -> Result<()> {
    let spec: ServiceSpec = serde_json::from_str(spec).context("parse the service definition")?;
    let (names, sockets) = receive_sockets().context("receive the stored sockets")?;
    if let Some(id) = &spec.vm_resources {
        // This fails in most containers. The server then reports the weaker confinement that it has.
        let _ = vm_resources::grant(id, &spec.user);
    }
    switch_account(&spec.user)?;
    // This follows the switch, which clears the setting.
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM)).context("set the parent-death signal")?;
    let mut command = Command::new(&spec.program);
    command.args(&spec.arguments).stdin(Stdio::null());
    if !sockets.is_empty() {
        command.env("LISTEN_PID", std::process::id().to_string());
        command.env("LISTEN_FDS", sockets.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));
    }
    Err(command.exec()).path_context("run", &spec.program).map_err(Error::from)
}

fn receive_sockets() -> io::Result<(Vec<String>, Vec<OwnedFd>)> {
    let (mut names, mut sockets) = (Vec::new(), Vec::new());
    loop {
        let message = message::receive(io::stdin().as_fd())?;
        let Some(socket) = message.descriptor else { return Ok((names, sockets)) };
        if usize::try_from(socket.as_raw_fd()) != Ok(FIRST_SOCKET_FD + sockets.len()) {
            return Err(io::Error::other("the launcher has inherited an unexpected descriptor"));
        }
        rustix::io::fcntl_setfd(&socket, FdFlags::empty())?;
        names.push(message.text);
        sockets.push(socket);
    }
}

/// Switches from root to the account. Like the systemd unit, it keeps the capability to bind ports below 1024.
fn switch_account(name: &str) -> Result<()> {
    let (account, caller) = (Account::get(name)?, rustix::process::geteuid());
    if account.uid == caller.as_raw() {
        return Ok(());
    }
    if !caller.is_root() {
        return Err(Error::Refused(format!("only root can run the server as {name}; use sudo")));
    }
    let switch = || -> io::Result<()> {
        let groups = supervision::accounts::supplementary_groups(name)?;
        rustix::thread::set_keep_capabilities(true)?;
        os_linux::isolation::become_user(account.uid, account.gid, &groups, CapabilitySet::NET_BIND_SERVICE)?;
        // A container may have withheld the capability from root.
        let sets = rustix::thread::capabilities(None)?;
        if !sets.permitted.is_empty() {
            rustix::thread::set_capabilities(None, CapabilitySets { inheritable: sets.permitted, ..sets })?;
            rustix::thread::configure_capability_in_ambient_set(CapabilitySet::NET_BIND_SERVICE, true)?;
        }
        Ok(rustix::thread::set_no_new_privs(true)?)
    };
    Ok(switch().context(&format!("switch to the account {name}"))?)
}
