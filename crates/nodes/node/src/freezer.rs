//! Freezes the containers before the host suspends the VM, and thaws them afterwards. [`node_api::suspension`] describes
//! the protocol.

mod cgroups;
mod connections;
mod free_memory;

use crate::boot::{clock, drives, init, modprobe};
use crate::identity::NodeTransport;
use crate::suspension;
use cgroups::Cgroups;
use connections::ExternalConnections;
use ipnet::Ipv4Net;
use node_api::join_drive;
use node_api::suspension::{Frozen, ResumeMessage};
use runtime::BoxError;
use rustix::fs::Advice;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The delay after a failed attempt to resume or to thaw.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for stopping the processes and flushing the disks. It is shorter than the server's timeout for a response.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the containers stay frozen for the renewal of the certificate, and again for that of their tokens.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

enum Command {
    Freeze(oneshot::Sender<Result<Frozen, BoxError>>),
    Thaw(oneshot::Sender<Result<(), BoxError>>),
}

/// Sends commands to the task that freezes and thaws. A cancelled request cannot interrupt that task.
#[derive(Clone)]
pub(crate) struct Freezer(mpsc::Sender<Command>);

impl Freezer {
    /// Returns the handle and the task. `root_cgroup` is the mount point of the cgroup hierarchy.
    pub(crate) fn new(
        root_cgroup: PathBuf,
        cluster_cidr: Ipv4Net,
        transport: Arc<NodeTransport>,
    ) -> (Self, impl Future<Output = ()>) {
        let (sender, commands) = mpsc::channel(1);
        let task = Task {
            cgroups: Cgroups::new(root_cgroup),
            cluster_cidr,
            transport,
            drive: None,
            connections: ExternalConnections::default(),
        };
        (Self(sender), task.run(commands))
    }

    pub(crate) async fn freeze(&self) -> Result<Frozen, BoxError> {
        self.call(Command::Freeze).await?
    }

    pub(crate) async fn thaw(&self) -> Result<(), BoxError> {
        self.call(Command::Thaw).await?
    }

    async fn call<T>(&self, command: fn(oneshot::Sender<T>) -> Command) -> Result<T, BoxError> {
        let (reply, result) = oneshot::channel();
        self.0.send(command(reply)).await.map_err(|_| "the agent is exiting")?;
        Ok(result.await?)
    }
}

struct Task {
    cgroups: Cgroups,
    cluster_cidr: Ipv4Net,
    transport: Arc<NodeTransport>,
    /// Present while the containers are frozen.
    drive: Option<ResumeDrive>,
    /// The connections to reset if the node is resumed.
    connections: ExternalConnections,
}

impl Task {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        loop {
            let command = tokio::select! {
                command = commands.recv() => match command {
                    None => return,
                    command => command,
                },
                () = tokio::time::sleep(POLL_INTERVAL), if self.drive.is_some() => None,
            };
            match command {
                Some(Command::Freeze(reply)) => {
                    let result = self.freeze().await;
                    let has_failed = result.is_err();
                    // The host does not suspend a node whose response it has not received.
                    if (reply.send(result).is_err() || has_failed)
                        && let Err(error) = self.thaw().await
                    {
                        tracing::error!(error = runtime::error_chain(&*error), "cannot thaw the containers");
                    }
                }
                Some(Command::Thaw(reply)) => drop(reply.send(self.thaw().await)),
                None => {
                    if let Err(error) = self.thaw_if_resumed().await {
                        tracing::error!(error = runtime::error_chain(&*error), "cannot resume the containers");
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    async fn freeze(&mut self) -> Result<Frozen, BoxError> {
        self.thaw_if_resumed().await?;
        // A repeated request keeps the drive. Opening it again could take a new message for the old one.
        if self.drive.is_none() {
            self.drive = Some(ResumeDrive::open()?);
        }
        suspension::announce_freeze();
        let result = tokio::time::timeout(FREEZE_TIMEOUT, self.stop_and_flush()).await;
        result.unwrap_or_else(|_| Err("a process or a disk does not stop in time".into()))
    }

    async fn stop_and_flush(&mut self) -> Result<Frozen, BoxError> {
        self.cgroups.freeze().await?;
        let cluster_cidr = self.cluster_cidr;
        self.connections = runtime::spawn_blocking(move || ExternalConnections::find(cluster_cidr)).await??;
        crate::pod::persistent::flush_all().await?;
        runtime::spawn_blocking(release_memory).await?
    }

    async fn thaw_if_resumed(&mut self) -> Result<(), BoxError> {
        if self.resume_message()?.is_some() { self.thaw().await } else { Ok(()) }
    }

    fn resume_message(&self) -> Result<Option<ResumeMessage>, BoxError> {
        let Some(drive) = &self.drive else { return Ok(None) };
        Ok(drive.new_message().map_err(|error| format!("cannot read the join drive: {error}"))?)
    }

    /// Ends a suspension or cancels it. Only the join drive tells these apart, so the containers stay frozen if it is
    /// unreadable.
    async fn thaw(&mut self) -> Result<(), BoxError> {
        if let Some(message) = self.resume_message()? {
            self.resume(&message).await?;
        }
        self.connections = ExternalConnections::default();
        self.drive = None;
        let result = self.cgroups.thaw();
        suspension::announce_thaw();
        result
    }

    /// Prepares the node for its containers, which must not run after an error.
    async fn resume(&mut self, message: &ResumeMessage) -> Result<(), BoxError> {
        clock::set_after_resume(message.time).map_err(|error| format!("cannot set the clock: {error}"))?;
        os_linux::randomness::reseed(&message.entropy)
            .map_err(|error| format!("cannot reseed the random number generator: {error}"))?;
        std::mem::take(&mut self.connections).reset();
        match tokio::time::timeout(RENEWAL_TIMEOUT, self.transport.reconnect()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(error = runtime::error_chain(&error), "cannot renew the certificate"),
            Err(_) => tracing::warn!("the certificate was not renewed in time"),
        }
        suspension::announce_resume(RENEWAL_TIMEOUT).await;
        Ok(())
    }
}

/// The join drive, with the message that it had when the containers were frozen.
struct ResumeDrive {
    file: File,
    old_message: Option<ResumeMessage>,
}

impl ResumeDrive {
    fn open() -> Result<Self, BoxError> {
        let drives = drives::list()?;
        let file = File::open(drives.get("join").ok_or("the node has no join drive")?)?;
        Ok(Self { old_message: Self::read(&file)?, file })
    }

    fn new_message(&self) -> io::Result<Option<ResumeMessage>> {
        Ok(Self::read(&self.file)?.filter(|message| Some(message) != self.old_message.as_ref()))
    }

    fn read(file: &File) -> io::Result<Option<ResumeMessage>> {
        rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?;
        let mut drive = [0; join_drive::SIZE];
        file.read_exact_at(&mut drive, 0)?;
        Ok(ResumeMessage::decode(&drive))
    }
}

/// Empties the page cache, and reports how much free memory the host has yet to discard. Blocks.
fn release_memory() -> Result<Frozen, BoxError> {
    // Without the driver, the host also saves the free pages that have been used before.
    let has_balloon = modprobe::load_module("virtio_balloon").is_ok();
    rustix::fs::syncfs(File::open(init::STATE_DIR)?)?;
    fs::write("/proc/sys/vm/drop_caches", "1")?;
    let mut frozen = Frozen::default();
    if has_balloon {
        frozen.free_bytes = free_memory::balloon_bytes()?;
    }
    Ok(frozen)
}
