//! Exports files to remote nodes and serves their NBD requests.

mod export;
mod registry;

use crate::protocol::{Request, STATUS_READ_ONLY, STATUS_READ_WRITE, STATUS_UNKNOWN_EXPORT};
use async_trait::async_trait;
use bytes::BytesMut;
use compute_api::{BandwidthLimits, DiskAccess, DiskAttacher, DiskError, MachineId};
use export::Export;
use futures_util::FutureExt;
use node_api::disk::DiskAddress;
use parking_lot::Mutex;
use registry::{Registry, TOKEN_LENGTH};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// A batch is complete when its requests and replies reach this size. It needs at most one fsync.
const BATCH_BYTES: usize = 1 << 20;
const READ_BUFFER_BYTES: usize = 32 << 10;

/// The [`DiskAttacher`] for machines on other hosts. Attachments survive a restart.
#[derive(Clone)]
pub struct RemoteDisks {
    registry: Arc<Mutex<Registry>>,
}

impl RemoteDisks {
    /// Loads the attachments in `state_dir` and locks their files. Call this before starting any component that attaches
    /// or deletes those files.
    ///
    /// # Errors
    /// When an attachment cannot be read, or another process has locked its file.
    pub async fn open(state_dir: impl AsRef<Path>) -> io::Result<Self> {
        Self::open_with(state_dir, BandwidthLimits::default()).await
    }

    /// Like [`Self::open`], and applies the disk limit to the sum of each machine's disks.
    ///
    /// # Errors
    /// When an attachment cannot be read, or another process has locked its file.
    pub async fn open_with(state_dir: impl AsRef<Path>, limits: BandwidthLimits) -> io::Result<Self> {
        let state_dir = state_dir.as_ref().to_owned();
        let registry = blocking(move || Registry::open(&state_dir, limits)).await?;
        Ok(Self { registry: Arc::new(Mutex::new(registry)) })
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

    /// Starts to track the writes to those of `files` that a machine has attached.
    ///
    /// # Errors
    /// When the runtime is shutting down.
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
    ///
    /// # Errors
    /// When a file cannot be read or written.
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

    /// Returns the handler for the streams of the protocol [`crate::ALPN`].
    pub fn handler(&self) -> impl links::Handler + use<> {
        let disks = self.clone();
        move |stream: links::Stream| {
            let disks = disks.clone();
            async move {
                // Only an authenticated client gets a larger QUIC receive window.
                if let Err(error) = disks.serve_with(stream, |stream| stream.raise_receive_window()).await {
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

    async fn serve_with<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
        on_authenticated: fn(&S),
    ) -> io::Result<()> {
        let mut token = [0; TOKEN_LENGTH];
        tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_exact(&mut token)).await??;
        let Some(export) = self.with_registry(move |registry| Ok(registry.find_by_token(&token))).await? else {
            stream.write_u8(STATUS_UNKNOWN_EXPORT).await?;
            return stream.shutdown().await;
        };
        on_authenticated(&stream);
        let session = export.start_session();
        tokio::select! {
            result = serve_session(stream, &export, session) => result,
            () = export.session_ended(session) => Ok(()),
        }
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
        let token = self.with_registry(move |registry| registry.attach(machine, &file, read_only)).await;
        token.map(|export| DiskAddress::Link { export }).map_err(disk_error)
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        let (machine, file) = (machine.clone(), file.to_owned());
        self.with_registry(move |registry| registry.detach(&machine, &file)).await.map_err(disk_error)
    }
}

async fn serve_session(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    export: &Arc<Export>,
    session: u64,
) -> io::Result<()> {
    let task_export = export.clone();
    let size_bytes = blocking(move || task_export.size_bytes()).await?;
    let status = if export.read_only { STATUS_READ_ONLY } else { STATUS_READ_WRITE };
    stream.write_all(&[&[status][..], &size_bytes.to_be_bytes()].concat()).await?;
    let mut buffer = BytesMut::new();
    loop {
        let batch = read_batch(&mut stream, &mut buffer).await?;
        if batch.is_empty() {
            return Ok(());
        }
        export.throttle.wait(batch.iter().map(Request::transfer_bytes).sum()).await;
        let task_export = export.clone();
        let replies = blocking(move || task_export.execute(session, &batch)).await?;
        stream.write_all(&replies).await?;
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
