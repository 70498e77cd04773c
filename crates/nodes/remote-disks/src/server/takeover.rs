//! Takes a file from a former owner that still holds its lock, because it is frozen or its host has failed.
//!
//! Such a process may have a write in progress, and may complete it at any later time. The new owner therefore
//! replaces the file with a copy, so that the write goes to a file that has no name any more. The former owner
//! acknowledges a durable write only after it has confirmed its lease, so the copy has every write that the node does
//! not resend.
//!
//! The new owner can be deposed in turn. It confirms its lease after it has created its temporary file, and every
//! owner deletes such files before it opens the volume. A late rename therefore fails.

use super::blocking;
use super::copies::copy_content;
use super::export::{Export, open_locked};
use super::replicas::Replicas;
use durable_files::{AtomicFile, StagedFile};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// The prefix of a temporary file's extension. A random suffix follows it.
const TEMPORARY_PREFIX: &str = "takeover-";
/// The time that a former owner gets to notice that its lease has expired, and to unlock the file.
const UNLOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
const COPY_RETRY_DELAY: Duration = Duration::from_secs(10);
pub(super) const MAX_CONCURRENT_COPIES: usize = 4;

/// Opens and locks a file that another replica may have served. It blocks.
pub(super) fn open(path: &Path, read_only: bool) -> io::Result<File> {
    if !read_only {
        remove_temporary_files(path)?;
    }
    open_locked(path, read_only)
}

fn remove_temporary_files(path: &Path) -> io::Result<()> {
    let prefix = path.with_extension(TEMPORARY_PREFIX);
    for entry in fs::read_dir(durable_files::parent_directory(path))? {
        let other = entry?.path();
        if other.as_os_str().as_encoded_bytes().starts_with(prefix.as_os_str().as_encoded_bytes()) {
            durable_files::remove_if_exists(&other)?;
        }
    }
    Ok(())
}

/// The task that provides an export with its file.
pub(super) struct Takeover {
    pub path: PathBuf,
    pub export: Arc<Export>,
    pub replicas: Arc<dyn Replicas>,
    pub copy_permits: Arc<Semaphore>,
}

impl Takeover {
    /// Ends when the export has its file, or is closed.
    pub(super) async fn run(self) {
        if let Some(file) = self.export.closed.unless_triggered(self.obtain_file()).await {
            self.export.install(file);
        }
    }

    async fn obtain_file(&self) -> File {
        let mut delay = UNLOCK_TIMEOUT;
        loop {
            // A large copy can outlast the file server's lease on the lock, so the two run side by side.
            let copy = tokio::select! {
                file = self.wait_for_lock() => return file,
                copy = self.copy_after(delay), if !self.export.read_only => copy,
            };
            match blocking(move || copy?.commit()).await {
                Ok(file) => {
                    tracing::info!(path = %self.path.display(), "replaced a volume that its former owner still locks");
                    return file;
                }
                Err(error) => tracing::warn!(
                    path = %self.path.display(),
                    %error,
                    "cannot copy a volume that its former owner still locks; stop that replica, or fix the cause"
                ),
            }
            delay = COPY_RETRY_DELAY;
        }
    }

    async fn wait_for_lock(&self) -> File {
        loop {
            sleep(LOCK_POLL_INTERVAL).await;
            let (path, read_only) = (self.path.clone(), self.export.read_only);
            if let Ok(file) = blocking(move || open_locked(&path, read_only)).await {
                return file;
            }
        }
    }

    /// Returns a locked and complete copy that is ready to replace the file.
    async fn copy_after(&self, delay: Duration) -> io::Result<StagedFile> {
        sleep(delay).await;
        let permit = self.copy_permits.clone().acquire_owned().await.map_err(io::Error::other)?;
        let path = self.path.clone();
        let mut staged = blocking(move || stage(&path)).await?;
        self.replicas.confirm_lease().await?;
        // A replica closes its exports before it hands over their cluster.
        if self.export.closed.is_triggered() {
            return Err(ErrorKind::NotConnected.into());
        }
        let path = self.path.clone();
        blocking(move || {
            let _permit = permit;
            let source = File::open(path)?;
            copy_content(&source, staged.file())?;
            // The volume may have been expanded meanwhile.
            staged.file().set_len(source.metadata()?.len())?;
            staged.finish()?;
            Ok(staged)
        })
        .await
    }
}

fn stage(path: &Path) -> io::Result<StagedFile> {
    let temporary = path.with_extension(format!("{TEMPORARY_PREFIX}{}", super::record::random_hex()?));
    let staged = AtomicFile::new(path).temporary_path(temporary).inherit(&fs::metadata(path)?).stage()?;
    staged.file().try_lock()?;
    Ok(staged)
}
