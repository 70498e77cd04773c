//! The control socket of a supervisor, through which the daemon and the CLI query it and run commands.
//!
//! The socket is in the instance's private `/tmp`. A connection carries one request and one reply, each a line of JSON.
//! The first byte of the connection carries the standard streams of a command as descriptors. A fourth descriptor is
//! the lock of the write lease, which a standalone supervisor holds until the command's processes have exited.

use super::activity::Activity;
use super::listeners;
use super::report::{Recorder, Report};
use crate::workload::{Observed, ProcessExit, Workload};
use idunn_runtime::Digest;
use os_linux::process::Process;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;
use transport::blocking::DeadlineStream;

const SOCKET: &str = "/tmp/idunn-control";
const MAX_MESSAGE_BYTES: u64 = 64 << 10;
/// The timeout of a query. The daemon sends one before a takeover, which a hung supervisor must not delay.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The most commands that run, and that wait to start.
pub(super) const MAX_COMMANDS: usize = 16;

#[derive(Serialize, Deserialize)]
enum Request {
    OldestWork,
    Problems,
    Report,
    Run(Invocation),
}

/// A one-off command.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Invocation {
    pub(crate) arguments: Vec<String>,
    /// The value of `TERM`, if the streams are a terminal.
    pub(crate) terminal: Option<String>,
}

/// The end of a one-off command.
#[derive(Serialize, Deserialize)]
pub(crate) enum Completion {
    Exited(ProcessExit),
    /// The supervisor stopped it together with the program.
    Stopped(ProcessExit),
    /// It did not start, for this reason.
    Refused(String),
}

/// A one-off command that waits for the supervisor's main thread.
pub(super) struct PendingCommand {
    pub(super) invocation: Invocation,
    pub(super) streams: [OwnedFd; 3],
    pub(super) lease_lock: Option<OwnedFd>,
    pub(super) client: UnixStream,
}

/// The supervisor's side of the socket.
pub(super) struct Server {
    pub(super) activity: Activity,
    pub(super) recorder: Recorder,
    pub(super) has_network: bool,
}

impl Server {
    /// Starts the thread that answers queries, and returns the commands that clients send.
    pub(super) fn start(self) -> io::Result<Receiver<PendingCommand>> {
        let (listener, (sender, commands)) = (UnixListener::bind(SOCKET)?, sync_channel(MAX_COMMANDS));
        std::thread::Builder::new().name("control".to_owned()).spawn(move || {
            for client in listener.incoming() {
                // An error affects only this client, which sees its connection close.
                if client.and_then(|client| self.answer(client, &sender)).is_err() {
                    std::thread::sleep(super::FAST_POLL_INTERVAL);
                }
            }
        })?;
        Ok(commands)
    }

    fn answer(&self, client: UnixStream, commands: &SyncSender<PendingCommand>) -> io::Result<()> {
        client.set_read_timeout(Some(QUERY_TIMEOUT))?;
        client.set_write_timeout(Some(QUERY_TIMEOUT))?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&client, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        let mut streams: Vec<OwnedFd> = match ancillary.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
            _ => Vec::new(),
        };
        match receive(&client)? {
            Request::OldestWork => reply(&client, &self.activity.oldest()),
            Request::Problems => reply(&client, &self.problems()),
            Request::Report => reply(&client, &self.recorder.report()),
            Request::Run(invocation) => {
                let lease_lock = if streams.len() == 4 { streams.pop() } else { None };
                let streams = streams.try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
                let command = PendingCommand { invocation, streams, lease_lock, client: client.try_clone()? };
                let refusal = Completion::Refused("too many commands are waiting; try again".to_owned());
                commands.try_send(command).or_else(|_| reply(&client, &refusal))
            }
        }
    }

    fn problems(&self) -> Vec<String> {
        let exposed = self.has_network.then(listeners::exposed).into_iter().flatten().map(|address| {
            format!(
                "the program listens on {address}, so other hosts can reach it around its route and its TLS: make it \
                 listen on $HOST, or block the port"
            )
        });
        let results = self.recorder.report().task_results.into_iter();
        let failures = results.filter_map(|(task, result)| Some(format!("{task} {}", result.err()?)));
        exposed.chain(self.recorder.start_problem()).chain(failures).collect()
    }
}

/// Returns the age of the oldest request, job or command that an instance has in flight.
pub(crate) fn oldest_work(driver: &dyn Workload, instance: &Digest) -> io::Result<Option<Duration>> {
    receive(DeadlineStream::new(send(driver, instance, &Request::OldestWork, &[])?, QUERY_TIMEOUT))
}

/// Returns an instance's exposed ports, skipped trial run, and failing workers and jobs. The text comes from inside the
/// sandbox.
pub(crate) fn problems(driver: &dyn Workload, instance: &Digest) -> io::Result<Vec<String>> {
    receive(DeadlineStream::new(send(driver, instance, &Request::Problems, &[])?, QUERY_TIMEOUT))
}

/// Returns an instance's report. A supervisor that an earlier version of Idunn started has none.
pub(crate) fn report(driver: &dyn Workload, instance: &Digest) -> io::Result<Report> {
    receive(DeadlineStream::new(send(driver, instance, &Request::Report, &[])?, QUERY_TIMEOUT))
}

/// Starts a command. The [`Completion`] arrives on the returned connection, and closing that kills the command.
pub(crate) fn run(
    driver: &dyn Workload,
    instance: &Digest,
    invocation: Invocation,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<UnixStream> {
    send(driver, instance, &Request::Run(invocation), descriptors)
}

fn send(
    driver: &dyn Workload,
    instance: &Digest,
    request: &Request,
    streams: &[BorrowedFd<'_>],
) -> io::Result<UnixStream> {
    if serde_json::to_vec(request)?.len() as u64 >= MAX_MESSAGE_BYTES {
        return Err(io::Error::other("the command is longer than 64 KiB"));
    }
    let not_running = || io::Error::other("its process is not running");
    let Observed::Running(running) = driver.observe(instance).map_err(io::Error::other)? else {
        return Err(not_running());
    };
    let connection = Process::open(running.id)?.ok_or_else(not_running)?.connect(SOCKET.as_ref())?;
    connection.set_write_timeout(Some(QUERY_TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !streams.is_empty() {
        ancillary.push(SendAncillaryMessage::ScmRights(streams));
    }
    sendmsg(&connection, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?;
    reply(&connection, request)?;
    Ok(connection)
}

/// Writes one message.
pub(crate) fn reply(mut connection: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    connection.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// Reads one message.
pub(crate) fn receive<T: DeserializeOwned>(connection: impl Read) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(connection.take(MAX_MESSAGE_BYTES)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
