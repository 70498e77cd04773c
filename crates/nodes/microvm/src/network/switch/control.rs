//! The switch's monitor. Its messages have the format of QMP, so that one client serves for QEMU and the switch.

use super::ports::Switch;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};

const MAX_COMMAND_BYTES: usize = 4096;

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "execute", content = "arguments", rename_all = "kebab-case")]
pub(super) enum Command {
    /// The first command of a connection.
    #[serde(rename = "qmp_capabilities")]
    Capabilities {},
    /// Makes the switch exit when the process of the attached pidfd does.
    ExitWithProcess {},
    /// Connects the attached socket, which leads to the hub.
    SetHubLink {},
    /// Keeps the attached socket for the next `AddMachine` of this connection.
    PassSocket {
        role: Socket,
    },
    /// Connects a machine. It replaces one with the same ID, and takes over its Pod range from any other.
    AddMachine(MachineSpec),
    RemoveMachine {
        id: String,
    },
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Socket {
    /// Leads to the machine's `eth0`.
    Uplink,
    /// Leads to the machine's NAT.
    Nat,
    /// Leads to the machine's `eth1`.
    Cluster,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::network) struct MachineSpec {
    pub id: String,
    /// The addresses of its `eth1`. Without any, the switch does not get that link.
    pub pod_cidr: Option<String>,
    /// The limit in each direction. Without one, the switch does not get the uplink.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// Runs a switch until the process that `ExitWithProcess` names has exited.
pub(super) fn serve(listener: UnixListener) -> io::Result<()> {
    // The runtime's one thread forwards all frames. This thread only executes commands.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _runtime_context = runtime.enter();
    let mut server = Server { switch: Switch::default(), watched_process: None };
    loop {
        let mut waits = vec![PollFd::new(&listener, PollFlags::IN)];
        waits.extend(server.watched_process.iter().map(|pidfd| PollFd::new(pidfd, PollFlags::IN)));
        retry_on_intr(|| poll(&mut waits, None))?;
        if waits[1..].iter().any(|process| !process.revents().is_empty()) {
            return Ok(());
        }
        // The control plane may exit at any time, which must not affect the machines.
        if let Err(error) = listener.accept().and_then(|(stream, _)| server.serve_connection(stream)) {
            let _ = writeln!(io::stderr(), "a monitor connection failed: {error}");
        }
    }
}

struct Server {
    switch: Switch,
    watched_process: Option<OwnedFd>,
}

impl Server {
    fn serve_connection(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let mut sockets = BTreeMap::new();
        while let Some((message, descriptor)) = receive(&stream)? {
            let command = serde_json::from_slice(&message).map_err(io::Error::from);
            let response = match command.and_then(|command| self.execute(command, descriptor, &mut sockets)) {
                Ok(()) => json!({"return": {}}),
                Err(error) => json!({"error": {"desc": error.to_string()}}),
            };
            stream.write_all(format!("{response}\n").as_bytes())?;
        }
        Ok(())
    }

    fn execute(
        &mut self,
        command: Command,
        descriptor: Option<OwnedFd>,
        sockets: &mut BTreeMap<Socket, OwnedFd>,
    ) -> io::Result<()> {
        let descriptor = descriptor.ok_or(Errno::BADF);
        match command {
            Command::Capabilities {} => {}
            Command::ExitWithProcess {} => self.watched_process = Some(descriptor?),
            Command::SetHubLink {} => self.switch.set_hub_link(descriptor?)?,
            Command::PassSocket { role } => drop(sockets.insert(role, descriptor?)),
            Command::AddMachine(MachineSpec { id, pod_cidr, bytes_per_second }) => {
                let pod_cidr = pod_cidr.map(|text| text.parse()).transpose().map_err(io::Error::other)?;
                let cluster = sockets.remove(&Socket::Cluster).zip(pod_cidr);
                let uplink = sockets.remove(&Socket::Uplink).zip(sockets.remove(&Socket::Nat));
                self.switch.add_machine(id, cluster, uplink, bytes_per_second)?;
            }
            Command::RemoveMachine { id } => self.switch.remove_machine(&id),
        }
        Ok(())
    }
}

/// Receives a command and its descriptor, or `None` at the end of the stream. The client sends each command with one
/// system call and waits for the response, so one read returns exactly one command.
fn receive(stream: &UnixStream) -> io::Result<Option<(Vec<u8>, Option<OwnedFd>)>> {
    let mut message = vec![0; MAX_COMMAND_BYTES];
    let mut ancillary_storage = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut ancillary_storage);
    let read = || recvmsg(stream, &mut [IoSliceMut::new(&mut message)], &mut ancillary, RecvFlags::CMSG_CLOEXEC);
    let length = retry_on_intr(read)?.bytes;
    message.truncate(length);
    let descriptor = ancillary.drain().find_map(|item| match item {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((length > 0).then_some((message, descriptor)))
}
