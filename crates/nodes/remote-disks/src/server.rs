//! Exports files to remote nodes and serves their NBD requests.

mod copies;
mod export;
mod profiles;
mod record;
mod registry;
mod replicas;
mod takeover;
mod written_blocks;

pub use replicas::{OwnedClusters, Replicas, Stream};

use crate::protocol::{Request, STATUS_READ_ONLY, STATUS_READ_WRITE, STATUS_UNKNOWN_EXPORT};
use async_trait::async_trait;
use bytes::BytesMut;
use compute_api::changes::{ChangeRequest, Changes};
use compute_api::{BandwidthLimits, DiskAccess, DiskAttacher, DiskError, MachineId};
use export::Export;
use futures_util::FutureExt;
use links::admission::Admission;
use node_api::disk::DiskAddress;
use parking_lot::Mutex;
use profiles::Profiles;
use record::TOKEN_LENGTH;
use registry::Registry;
use replicas::SharedRecords;
use runtime::{KeyedRefs, RefCounts};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// A batch is complete when its requests and replies reach this size. It needs at most one fsync.
const BATCH_BYTES: usize = 1 << 20;
const READ_BUFFER_BYTES: usize = 32 << 10;
/// The requests of one cluster that may wait for the copy of an image.
const MAX_PENDING_IMAGES_PER_CLUSTER: usize = 64;

/// The [`DiskAttacher`] for machines on other hosts. Attachments survive a restart.
#[derive(Clone)]
pub struct RemoteDisks {
    registry: Arc<Mutex<Registry>>,
    /// Set on a replica.
    shared: Arc<OnceLock<SharedRecords>>,
    /// By logical cluster.
    image_copies: KeyedRefs<String, tokio::sync::Mutex<()>>,
}

impl RemoteDisks {
    /// Loads the attachments in `state_dir` and locks their files. Call this before starting any component that attaches
    /// or deletes those files. The disk limit applies to the sum of each machine's disks.
    ///
    /// # Errors
    /// When an attachment cannot be read, or another process has locked its file.
    pub async fn open(state_dir: impl AsRef<Path>, limits: BandwidthLimits) -> io::Result<Self> {
        let state_dir = state_dir.as_ref().to_owned();
        let profiles = Profiles::new();
        let registry = blocking(move || Registry::open(&state_dir, limits, profiles)).await?;
        Ok(Self {
            registry: Arc::new(Mutex::new(registry)),
            shared: Arc::default(),
            image_copies: KeyedRefs::default(),
        })
    }

    /// Detaches all disks of a machine, and rejects its further attach requests. After this returns, the machine cannot
    /// write, even if it is still running.
    ///
    /// # Errors
    /// When an attachment cannot be deleted. The caller retries.
    pub async fn revoke(&self, machine: &MachineId) -> io::Result<()> {
        let machine = machine.clone();
        self.with_registry(move |registry| registry.revoke(&machine)).await
    }

    /// Ends all sessions and unlocks the files, so that another process can open the attachments.
    pub async fn close(&self) -> io::Result<()> {
        let close = |registry: &mut Registry| {
            registry.close();
            Ok(())
        };
        self.with_registry(close).await
    }

    /// Starts to track the writes to those of `files` that a machine has attached.
    pub async fn track_writes(&self, files: Vec<PathBuf>) -> io::Result<()> {
        let find = move |registry: &mut Registry| {
            Ok(Vec::from_iter(files.iter().filter_map(|file| registry.find_writer(file))))
        };
        let exports = self.with_registry(find).await?;
        blocking(move || {
            exports.iter().for_each(|export| export.track_writes());
            Ok(())
        })
        .await
    }

    /// Updates the copy of each file that [`Self::track_writes`] tracks with the blocks that have changed, as of one
    /// instant. Returns those files. Each file may be listed once, and in only one call at a time.
    pub async fn copy_writes(&self, copies: Vec<(PathBuf, Arc<File>)>) -> io::Result<Vec<PathBuf>> {
        let find = move |registry: &mut Registry| {
            Ok(Vec::from_iter(
                copies.into_iter().filter_map(|(file, copy)| Some((registry.find_writer(&file)?, file, copy))),
            ))
        };
        let attached = self.with_registry(find).await?;
        blocking(move || {
            let pairs: Vec<_> = attached.iter().map(|(export, _, copy)| (&**export, &**copy)).collect();
            let tracked = Export::copy_writes(&pairs)?;
            Ok(attached
                .iter()
                .zip(tracked)
                .filter(|(_, tracked)| *tracked)
                .map(|((_, file, _), _)| file.clone())
                .collect())
        })
        .await
    }

    /// Answers those `requests` whose file a machine has attached for writing. Their copies share one instant, and have
    /// about `max_bytes` at most. Each file may be listed once.
    ///
    /// # Errors
    /// When a file cannot be read or written. The marks of the files are then unknown.
    pub async fn take_changes(
        &self,
        mut requests: Vec<ChangeRequest>,
        max_bytes: u64,
    ) -> io::Result<Vec<(PathBuf, Changes)>> {
        // All callers lock the exports in this order.
        requests.sort_by(|a, b| a.file.cmp(&b.file));
        let find = move |registry: &mut Registry| {
            let with_export = |request: ChangeRequest| Some((registry.find_writer(&request.file)?, request));
            Ok(Vec::from_iter(requests.into_iter().filter_map(with_export)))
        };
        let attached = self.with_registry(find).await?;
        blocking(move || {
            let pairs: Vec<_> = attached.iter().map(|(export, request)| (&**export, request)).collect();
            let answers = pairs.iter().zip(Export::take_changes(&pairs, max_bytes)?);
            Ok(answers.filter_map(|((_, request), changes)| Some((request.file.clone(), changes?))).collect())
        })
        .await
    }

    /// Returns the handler for the streams of the protocol [`crate::ALPN`]. With `admission`, the receive windows are
    /// charged to accounts.
    pub fn handler(&self, admission: Option<Admission>) -> impl links::Handler + use<> {
        let disks = self.clone();
        move |stream: links::Stream| {
            let (disks, admission) = (disks.clone(), admission.clone());
            async move {
                // Only an authenticated client gets a larger QUIC receive window.
                let raise_window = move |stream: &links::Stream| match admission {
                    Some(admission) => admission.raise_receive_window(stream),
                    None => stream.raise_receive_window(),
                };
                if let Err(error) = disks.serve_with(stream, raise_window).await {
                    tracing::debug!(%error, "a remote disk's stream failed");
                }
            }
        }
    }

    /// Serves one client stream until it ends, a newer stream selects the same export, or the disk is detached.
    ///
    /// # Errors
    /// When the stream fails, a request is malformed, or the host's disk is full. The client reconnects and retries.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        self.serve_with(stream, |_| {}).await
    }

    /// Like [`Self::serve`], for a stream from [`Replicas::connect_to_owner`]. It is never forwarded again.
    ///
    /// # Errors
    /// Also when this replica does not serve the disk.
    pub async fn serve_forwarded(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let token = read_token(&mut stream).await?;
        let export = self.find(token).await?.ok_or_else(|| io::Error::other("this replica does not serve the disk"))?;
        self.serve_export(stream, &export).await
    }

    async fn serve_with<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
        on_authenticated: impl FnOnce(&S),
    ) -> io::Result<()> {
        let token = read_token(&mut stream).await?;
        if let Some(export) = self.find(token).await? {
            on_authenticated(&stream);
            return self.serve_export(stream, &export).await;
        }
        // Only the store can tell that a disk is detached, which is fatal to the client.
        if let Some(shared) = self.shared.get()
            && let Some(cluster) = shared.cluster_of(&record::id_of(&token)).await?
        {
            on_authenticated(&stream);
            return match shared.replicas.connect_to_owner(&cluster).await? {
                Some((owner, moved)) => replicas::forward(stream, &token, owner, moved).await,
                None => self.serve_export(stream, &self.find(token).await?.ok_or(io::ErrorKind::NotConnected)?).await,
            };
        }
        stream.write_u8(STATUS_UNKNOWN_EXPORT).await?;
        stream.shutdown().await
    }

    async fn find(&self, token: [u8; TOKEN_LENGTH]) -> io::Result<Option<Arc<Export>>> {
        self.with_registry(move |registry| Ok(registry.find_by_token(&token))).await
    }

    async fn serve_export(&self, stream: impl AsyncRead + AsyncWrite + Unpin, export: &Arc<Export>) -> io::Result<()> {
        let session = export.start_session();
        let replicas = self.shared.get().map(|shared| &*shared.replicas);
        tokio::select! {
            biased;
            () = export.session_ended(session) => Ok(()),
            result = serve_session(stream, export, session, replicas) => result,
        }
    }

    /// Like [`DiskAttacher::attach`], for a machine of the logical cluster `cluster`. A replica needs this form.
    ///
    /// # Errors
    /// Also when this replica does not own the cluster, or an image cannot be copied to the shared file system.
    pub async fn attach_in_cluster(
        &self,
        cluster: &str,
        machine: &MachineId,
        file: &Path,
        access: DiskAccess,
    ) -> Result<DiskAddress, DiskError> {
        let (disks, cluster, machine, file) = (self.clone(), cluster.to_owned(), machine.clone(), file.to_owned());
        let read_only = access == DiskAccess::ReadOnly;
        // A separate task, so that the copy of a large image outlasts the node's request, and is then attached.
        let task = runtime::spawn(async move { disks.copy_and_attach(cluster, machine, file, read_only).await });
        let token = task.await.map_err(io::Error::other).flatten();
        token.map(|export| DiskAddress::Link { export }).map_err(disk_error)
    }

    async fn copy_and_attach(
        &self,
        cluster: String,
        machine: MachineId,
        file: PathBuf,
        read_only: bool,
    ) -> io::Result<String> {
        let (name, source) = (cluster.clone(), file.clone());
        let Some(copy) = self.with_registry(move |registry| Ok(registry.image_copy_of(&name, &source))).await? else {
            return self.with_registry(move |registry| registry.attach(Some(cluster), machine, &file, read_only)).await;
        };
        if !read_only {
            return Err(io::Error::other("a replica serves writable disks only from the shared file system"));
        }
        let is_allowed = |counts: RefCounts| counts.of_key < MAX_PENDING_IMAGES_PER_CLUSTER;
        let copies = self.image_copies.try_acquire(cluster.clone(), is_allowed);
        let copies =
            copies.ok_or_else(|| io::Error::other("too many images of the cluster are being copied; retry"))?;
        let _one_at_a_time = copies.value().lock().await;
        let mut budget_bytes = u64::MAX;
        if let Some(shared) = self.shared.get() {
            self.remove_abandoned_copies(&*shared.replicas, cluster.clone(), copy.clone()).await?;
            budget_bytes = shared.replicas.image_budget_bytes(&cluster).await?;
        }
        let (source, target) = (file.clone(), copy.clone());
        blocking(move || copies::copy_image(&source, &target, budget_bytes)).await?;
        self.with_registry(move |registry| {
            let token = registry.attach(Some(cluster.clone()), machine, &file, read_only);
            registry.remove_unused_copy(&cluster, &copy).and(token)
        })
        .await
    }

    /// Deletes the copies beside `wanted` that a crash has left. The caller holds the cluster's lock on copies.
    async fn remove_abandoned_copies(
        &self,
        replicas: &dyn Replicas,
        cluster: String,
        wanted: PathBuf,
    ) -> io::Result<()> {
        let others = blocking(move || copies::other_copies(&wanted)).await?;
        if others.is_empty() {
            return Ok(());
        }
        // A deposed owner may have listed the copies of its successor.
        replicas.confirm_lease().await?;
        self.with_registry(move |registry| {
            for copy in others {
                // NFS keeps a removed file that is still open under another name, and refuses to remove that.
                if let Err(error) = registry.remove_unused_copy(&cluster, &copy) {
                    tracing::warn!(path = %copy.display(), %error, "cannot delete an unused copy of an image");
                }
            }
            Ok(())
        })
        .await
    }

    async fn with_registry<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Registry) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let registry = self.registry.clone();
        blocking(move || operation(&mut registry.lock())).await
    }
}

#[async_trait]
impl DiskAttacher for RemoteDisks {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let (machine, file) = (machine.clone(), file.to_owned());
        let read_only = access == DiskAccess::ReadOnly;
        let token = self.with_registry(move |registry| registry.attach(None, machine, &file, read_only)).await;
        token.map(|export| DiskAddress::Link { export }).map_err(disk_error)
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        let (machine, file) = (machine.clone(), file.to_owned());
        self.with_registry(move |registry| registry.detach(&machine, &file)).await.map_err(disk_error)
    }
}

async fn read_token(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; TOKEN_LENGTH]> {
    let mut token = [0; TOKEN_LENGTH];
    tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut token)).await??;
    Ok(token)
}

async fn serve_session(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    export: &Arc<Export>,
    session: u64,
    replicas: Option<&dyn Replicas>,
) -> io::Result<()> {
    let size_bytes = export.run_io(Export::size_bytes).await?;
    let status = if export.read_only { STATUS_READ_ONLY } else { STATUS_READ_WRITE };
    stream.write_all(&[&[status][..], &size_bytes.to_be_bytes()].concat()).await?;
    stream.flush().await?;
    let mut buffer = BytesMut::new();
    loop {
        let batch = read_batch(&mut stream, &mut buffer).await?;
        if batch.is_empty() {
            return Ok(());
        }
        export.throttle.wait(batch.iter().map(Request::transfer_bytes).sum()).await;
        if replicas.is_some_and(|replicas| !replicas.has_lease()) {
            return Err(io::Error::other("this replica has lost its lease"));
        }
        let promises_durability = !export.read_only && batch.iter().any(Request::needs_sync);
        let replies = export.run_io(move |export| export.execute(session, &batch)).await?;
        // The client forgets durable writes, so they must precede any copy that a new owner makes of the file.
        if let Some(replicas) = replicas.filter(|_| promises_durability) {
            replicas.confirm_lease().await?;
        }
        stream.write_all(&replies).await?;
        stream.flush().await?;
    }
}

/// Waits for one request, and adds those that have already arrived. Returns an empty batch at the end of the stream.
async fn read_batch(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<Vec<Request>> {
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    while batch_bytes < BATCH_BYTES {
        if let Some(request) = Request::decode(buffer)? {
            batch_bytes += request.transfer_bytes();
            batch.push(request);
            continue;
        }
        buffer.reserve(READ_BUFFER_BYTES);
        let read = stream.read_buf(buffer);
        let count = if batch.is_empty() { read.await? } else { read.now_or_never().transpose()?.unwrap_or(0) };
        if count == 0 {
            break;
        }
    }
    Ok(batch)
}

fn disk_error(error: io::Error) -> DiskError {
    if error.kind() == io::ErrorKind::WouldBlock { DiskError::InUse } else { DiskError::Failed(error.to_string()) }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}
