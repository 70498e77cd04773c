//! Freezes the containers before the host suspends the VM, and thaws them afterwards. [`node_api::suspension`] describes
//! the protocol.

use crate::boot::{clock, drives, init, modprobe};
use crate::identity::NodeTransport;
use crate::suspension;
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
/// The time for stopping the processes and flushing the disks. It is shorter than the server's timeout for a response.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the containers stay frozen for the renewal of the certificate, and again for that of their tokens.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The free memory that the balloon leaves to the kernel and the agent.
const RESERVED_BYTES: u64 = 8 << 20;

enum Command {
    Freeze(oneshot::Sender<Result<Frozen, BoxError>>),
    Thaw(oneshot::Sender<io::Result<()>>),
}

/// Sends commands to the task that freezes and thaws. A cancelled request cannot interrupt that task.
#[derive(Clone)]
pub(crate) struct Freezer(mpsc::Sender<Command>);

impl Freezer {
    /// Returns the handle and the task. `pods_cgroup` is the parent cgroup of all Pods.
    pub(crate) fn new(pods_cgroup: PathBuf, transport: Arc<NodeTransport>) -> (Self, impl Future<Output = ()>) {
        let (sender, commands) = mpsc::channel(1);
        (Self(sender), Task { pods_cgroup, transport, drive: None }.run(commands))
    }

    pub(crate) async fn freeze(&self) -> Result<Frozen, BoxError> {
        self.call(Command::Freeze).await?
    }

    pub(crate) async fn thaw(&self) -> Result<(), BoxError> {
        Ok(self.call(Command::Thaw).await??)
    }

    async fn call<T>(&self, command: fn(oneshot::Sender<T>) -> Command) -> Result<T, BoxError> {
        let (reply, result) = oneshot::channel();
        self.0.send(command(reply)).await.map_err(|_| "the agent is exiting")?;
        Ok(result.await?)
    }
}

struct Task {
    pods_cgroup: PathBuf,
    transport: Arc<NodeTransport>,
    /// Present while the containers are frozen.
    drive: Option<ResumeDrive>,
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
            if let Some(message) = self.drive.as_ref().and_then(ResumeDrive::new_message) {
                self.resume(&message).await;
                self.thaw_or_log();
            }
            match command {
                Some(Command::Freeze(reply)) => {
                    let result = tokio::time::timeout(FREEZE_TIMEOUT, self.freeze()).await;
                    let result = result.unwrap_or_else(|_| Err("a process or a disk does not stop in time".into()));
                    let has_failed = result.is_err();
                    // The host does not suspend a node whose response it has not received.
                    if reply.send(result).is_err() || has_failed {
                        self.thaw_or_log();
                    }
                }
                Some(Command::Thaw(reply)) => drop(reply.send(self.thaw())),
                None => {}
            }
        }
    }

    async fn freeze(&mut self) -> Result<Frozen, BoxError> {
        self.drive = Some(ResumeDrive::open()?);
        suspension::announce_freeze();
        self.set_frozen(true)?;
        let events_path = self.pods_cgroup.join("cgroup.events");
        while !fs::read_to_string(&events_path)?.lines().any(|line| line == "frozen 1") {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        crate::pod::persistent::flush_all().await?;
        runtime::spawn_blocking(release_memory).await?
    }

    async fn resume(&self, message: &ResumeMessage) {
        if let Err(error) = clock::set_after_resume(message.time).and(os_linux::randomness::reseed(&message.entropy)) {
            tracing::error!(%error, "cannot set the clock or reseed the random number generator");
        }
        match tokio::time::timeout(RENEWAL_TIMEOUT, self.transport.reconnect()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(error = runtime::error_chain(&error), "cannot renew the certificate"),
            Err(_) => tracing::warn!("the certificate was not renewed in time"),
        }
        suspension::announce_resume(RENEWAL_TIMEOUT).await;
    }

    fn thaw(&mut self) -> io::Result<()> {
        self.drive = None;
        let result = self.set_frozen(false);
        suspension::announce_thaw();
        result
    }

    fn thaw_or_log(&mut self) {
        if let Err(error) = self.thaw() {
            tracing::error!(%error, "cannot thaw the containers");
        }
    }

    fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        fs::write(self.pods_cgroup.join("cgroup.freeze"), if is_frozen { "1" } else { "0" })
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

    fn new_message(&self) -> Option<ResumeMessage> {
        Self::read(&self.file).ok().filter(|message| *message != self.old_message).flatten()
    }

    fn read(file: &File) -> io::Result<Option<ResumeMessage>> {
        rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?;
        let mut drive = [0; join_drive::SIZE];
        file.read_exact_at(&mut drive, 0)?;
        Ok(ResumeMessage::decode(&drive))
    }
}

/// Empties the page cache, and reports how much memory the host need not save. Blocks.
fn release_memory() -> Result<Frozen, BoxError> {
    // Without the driver, the host also saves the free pages that have been used before.
    let has_balloon = modprobe::load_module("virtio_balloon").is_ok();
    rustix::fs::syncfs(File::open(init::STATE_DIR)?)?;
    fs::write("/proc/sys/vm/drop_caches", "1")?;
    let mut frozen = Frozen::default();
    if has_balloon {
        frozen.free_bytes = free_bytes(&fs::read_to_string("/proc/meminfo")?).saturating_sub(RESERVED_BYTES);
    }
    Ok(frozen)
}

/// The memory that can be allocated without reclaiming any.
fn free_bytes(meminfo: &str) -> u64 {
    let kibibytes = |field: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        value.and_then(|value| value.parse::<u64>().ok()).unwrap_or(0)
    };
    kibibytes("MemFree:").min(kibibytes("MemAvailable:")) << 10
}

#[cfg(test)]
mod tests {
    use super::free_bytes;

    #[test]
    fn free_memory_excludes_the_page_cache_and_the_kernels_reserve() {
        assert_eq!(free_bytes("MemTotal: 500 kB\nMemFree: 300 kB\nMemAvailable: 400 kB\n"), 300 << 10);
        assert_eq!(free_bytes("MemFree: 300 kB\nMemAvailable: 280 kB\n"), 280 << 10);
        assert_eq!(free_bytes(""), 0);
    }
}
