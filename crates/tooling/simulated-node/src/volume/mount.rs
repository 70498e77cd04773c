//! A mounted volume. One task owns its device and commits the changes in order, so a cancelled caller cannot interrupt
//! a write.

use super::device::Device;
use super::{Claim, OpenVolume, format};
use crate::container::files::{Change, Entry, Tree};
use crate::machine::Guest;
use node_api::volume::{Attachment, Usage};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};

const MAX_QUEUED_COMMANDS: usize = 64;

enum Command {
    Commit(Change, oneshot::Sender<io::Result<()>>),
    /// Is dropped when all earlier commands have finished.
    Barrier(oneshot::Sender<()>),
    Close,
}

/// Clones share the mount.
#[derive(Clone)]
pub(crate) struct MountedVolume {
    commands: mpsc::Sender<Command>,
    state: Arc<State>,
}

struct State {
    /// The tree of the last durable commit.
    tree: Mutex<Arc<Tree>>,
    size_bytes: AtomicU64,
    reported_usage: Mutex<Option<Usage>>,
}

impl MountedVolume {
    pub(super) async fn open(
        mut device: Device,
        attachment: Attachment,
        claim: Claim,
        guest: Arc<Guest>,
    ) -> io::Result<Self> {
        let (sequence, tree) = format::load(&mut device, attachment.bytes).await?;
        let state = Arc::new(State {
            tree: Mutex::new(Arc::new(tree)),
            size_bytes: attachment.bytes.into(),
            reported_usage: Mutex::default(),
        });
        let description = OpenVolume {
            cluster: guest.membership.get().map(|(cluster, _)| cluster.clone()).unwrap_or_default(),
            namespace: claim.namespace,
            claim: claim.name,
            handle: claim.handle.clone(),
            is_remote: matches!(device, Device::Network(_)),
            opened_at: Instant::now(),
            last_write_started_at: None,
        };
        guest.open_volumes.0.lock().insert(claim.handle.clone(), (description, attachment.address));
        let (commands, receiver) = mpsc::channel(MAX_QUEUED_COMMANDS);
        runtime::spawn(Writer { device, sequence, state: state.clone(), guest, handle: claim.handle }.run(receiver));
        Ok(Self { commands, state })
    }

    /// Returns the files. Fails after the device has failed.
    pub(crate) fn tree(&self) -> io::Result<Arc<Tree>> {
        if self.commands.is_closed() { Err(device_error()) } else { Ok(self.state.tree.lock().clone()) }
    }

    /// Applies a change, and returns when it is durable. After an error of the device, it may be durable or not.
    pub(crate) async fn commit(&self, change: Change) -> io::Result<()> {
        let (reply, result) = oneshot::channel();
        self.commands.send(Command::Commit(change, reply)).await.map_err(|_| device_error())?;
        result.await.map_err(|_| device_error())?
    }

    pub(super) async fn wait_for_writes(&self) {
        let (barrier, finished) = oneshot::channel();
        // A closed volume has no writes.
        drop(self.commands.send(Command::Barrier(barrier)).await);
        let _ = finished.await;
    }

    /// Finishes the queued writes, and closes the device.
    pub(super) async fn close(&self) {
        drop(self.commands.send(Command::Close).await);
        self.commands.closed().await;
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.state.size_bytes.load(Ordering::Relaxed)
    }

    /// Counts each file with its length, although only its data is stored.
    fn usage(&self) -> Usage {
        let length = |entry: &Entry| if let Entry::File { length, .. } = entry { *length } else { 0 };
        let used_bytes: u64 = self.state.tree.lock().values().map(length).sum();
        Usage::new((used_bytes, self.size_bytes().saturating_sub(used_bytes)), (0, 0))
    }

    pub(super) fn has_new_usage(&self) -> bool {
        self.usage().is_news(*self.state.reported_usage.lock())
    }

    pub(super) fn usage_to_report(&self) -> Usage {
        let usage = self.usage();
        *self.state.reported_usage.lock() = Some(usage);
        usage
    }

    pub(super) fn grow(&self, bytes: u64) {
        self.state.size_bytes.store(bytes, Ordering::Relaxed);
    }
}

struct Writer {
    device: Device,
    /// The sequence number of the last durable commit.
    sequence: u64,
    state: Arc<State>,
    guest: Arc<Guest>,
    handle: String,
}

impl Writer {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        loop {
            let command = tokio::select! {
                command = commands.recv() => command,
                () = self.device.disconnected() => None,
            };
            match command {
                Some(Command::Commit(change, reply)) => drop(reply.send(self.commit(change).await)),
                Some(Command::Barrier(barrier)) => drop(barrier),
                Some(Command::Close) | None => break,
            }
        }
        // `close` returns when `commands` is dropped.
        drop(self);
    }

    async fn commit(&mut self, change: Change) -> io::Result<()> {
        let mut tree = Tree::clone(&self.state.tree.lock());
        change(&mut tree)?;
        let sequence = self.sequence + 1;
        let record = format::encode(sequence, &tree, self.state.size_bytes.load(Ordering::Relaxed))?;
        let started_at = Instant::now();
        format::store(&mut self.device, sequence, &record).await?;
        self.sequence = sequence;
        *self.state.tree.lock() = Arc::new(tree);
        if let Some((volume, _)) = self.guest.open_volumes.0.lock().get_mut(&self.handle) {
            volume.last_write_started_at = Some(started_at);
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.guest.open_volumes.0.lock().remove(&self.handle);
    }
}

fn device_error() -> io::Error {
    io::Error::other("Input/output error")
}
