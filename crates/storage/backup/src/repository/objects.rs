//! Reads, writes, lists and deletes the objects of a repository.

use super::UploadError;
use super::checksums::Verified;
use crate::{Error, Result};
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStore, ObjectStoreExt, PutResult};
use runtime::{Backoff, BackoffOptions, Shutdown};
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;

const FORMAT_VERSION: u32 = 1;
const FORMAT: &str = "format";
/// Two ranges are read with one request if the gap between them is at most this.
const MAX_GAP_BYTES: u64 = 64 << 10;
const REPEAT_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(1), max: Duration::from_secs(20), factor: 2.0, jitter: 0.2 };

/// The client of the storage.
pub(super) struct Backend {
    store: Arc<dyn ObjectStore>,
    /// The location, for messages.
    pub(super) name: String,
    directory: Option<PathBuf>,
    /// The credentials, which some servers repeat in an error response.
    secrets: Vec<String>,
    uploaded_bytes: AtomicU64,
}

impl Backend {
    pub(super) fn new(
        store: Arc<dyn ObjectStore>,
        name: String,
        directory: Option<PathBuf>,
        secrets: Vec<String>,
    ) -> Self {
        Self { store, name, directory, secrets, uploaded_bytes: AtomicU64::new(0) }
    }

    pub(super) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }
}

/// An item of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Object {
    /// The last segment of its path.
    pub(super) name: String,
    pub(super) size: u64,
    /// The Unix time of the write, by the clock of the storage.
    pub(super) written_at: i64,
}

/// The access of one operation to the storage. Clones share the same state.
#[derive(Clone)]
pub(super) struct Objects {
    backend: Arc<Backend>,
    pub(super) runtime: Handle,
    cancel: Shutdown,
    pub(super) is_read_only: bool,
    /// Set by [`Self::repeat_failed_requests`].
    upload_error: Option<UploadError>,
}

impl Objects {
    pub(super) fn new(backend: Arc<Backend>, cancel: Shutdown) -> Self {
        Self { backend, runtime: Handle::current(), cancel, is_read_only: false, upload_error: None }
    }

    /// Makes [`Self::put`] and [`Self::exists`] wait until they succeed, and report their failures to `upload_error`.
    pub(super) fn repeat_failed_requests(&mut self, upload_error: UploadError) {
        self.upload_error = Some(upload_error);
    }

    async fn repeat<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Result<T> {
        let Some(upload_error) = &self.upload_error else { return request().await };
        let mut backoff = Backoff::new(REPEAT_BACKOFF);
        loop {
            let result = request().await;
            *upload_error.0.lock() = result.as_ref().err().map(ToString::to_string);
            if result.is_ok() {
                return result;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Blocks until `requests` have finished, or the operation is cancelled.
    pub(super) fn wait<T>(&self, requests: impl Future<Output = Result<T>>) -> Result<T> {
        let result = self.runtime.block_on(self.cancel.unless_triggered(requests));
        result.unwrap_or_else(|| Err(cancelled()))
    }

    pub(super) fn check_cancelled(&self) -> Result<()> {
        if self.cancel.is_triggered() { Err(cancelled()) } else { Ok(()) }
    }

    /// Returns whether the repository exists. Fails if it has a newer format. This function blocks.
    pub(super) fn check_format(&self) -> Result<bool> {
        let newest = self.wait(self.list(FORMAT))?.iter().filter_map(|object| object.name.parse::<u32>().ok()).max();
        match newest {
            Some(version) if version > FORMAT_VERSION => Err(Error::Repository(format!(
                "the repository {} has format version {version}, which needs a newer release",
                self.backend.name
            ))),
            _ => Ok(newest.is_some()),
        }
    }

    /// Creates the repository unless it exists. This function blocks.
    pub(super) fn initialize(&self) -> Result<()> {
        self.require_writable()?;
        if self.check_format()? {
            return Ok(());
        }
        if let Some(directory) = &self.backend.directory {
            // The parent is not created, because it may be a file system that is not mounted.
            match DirBuilder::new().mode(0o700).create(directory) {
                Ok(()) => durable_files::sync_parent(directory)?,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => {
                    let fix = "its parent must exist, and the server's account must be able to write to it";
                    return Err(Error::Repository(format!("cannot create {}: {error}; {fix}", directory.display())));
                }
            }
        }
        self.wait(self.put_marker(&format!("{FORMAT}/{FORMAT_VERSION}")))
    }

    /// Lists the objects directly in `directory`, by name.
    pub(super) async fn list(&self, directory: &str) -> Result<Vec<Object>> {
        let prefix = ObjectPath::from(directory);
        let found = self.backend.store.list(Some(&prefix)).try_filter_map(|object| async move {
            let name = object.location.as_ref().split_once('/').map(|(_, name)| name.to_owned());
            let (size, written_at) = (object.size, object.last_modified.timestamp());
            Ok(name.filter(|name| !name.contains('/')).map(|name| Object { name, size, written_at }))
        });
        let mut objects: Vec<Object> =
            found.try_collect().await.map_err(|error| self.failed("list", directory, &error))?;
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Returns `None` if the object does not exist.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let result = async { self.backend.store.get(&path.into()).await?.bytes().await }.await;
        self.unless_missing("read", path, result)
    }

    /// Returns `None` if the object does not exist. The ranges must be within it.
    pub(super) async fn get_ranges(&self, path: &str, ranges: &[Range<u64>]) -> Result<Option<Vec<Bytes>>> {
        let location = ObjectPath::from(path);
        let fetch = |range| self.backend.store.get_range(&location, range);
        self.unless_missing("read", path, object_store::coalesce_ranges(ranges, fetch, MAX_GAP_BYTES).await)
    }

    pub(super) async fn exists(&self, path: &str) -> Result<bool> {
        self.repeat(|| self.exists_once(path)).await
    }

    async fn exists_once(&self, path: &str) -> Result<bool> {
        let location = ObjectPath::from(path);
        let mut result = self.backend.store.head(&location).await.map(drop);
        if matches!(result, Err(object_store::Error::PermissionDenied { .. })) {
            // Only the response to a GET has the reason.
            result = self.backend.store.get_range(&location, 0..1).await.map(drop);
        }
        Ok(self.unless_missing("read", path, result)?.is_some())
    }

    /// Writes an object with a new name, and reads it back unless the storage has verified its checksum.
    pub(super) async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        let is_written = AtomicBool::new(false);
        self.repeat(|| self.put_once(path, &content, &is_written)).await
    }

    /// If only the read has failed, the next call does not repeat the upload.
    async fn put_once(&self, path: &str, content: &Bytes, is_written: &AtomicBool) -> Result<()> {
        if !is_written.load(Ordering::Relaxed) {
            let is_verified = self.write_new(path, content).await?;
            if is_verified {
                return Ok(());
            }
            is_written.store(true, Ordering::Relaxed);
        }
        if self.get(path).await?.as_ref() == Some(content) {
            return Ok(());
        }
        is_written.store(false, Ordering::Relaxed);
        self.delete(path).await?;
        Err(Error::Repository(format!("{} does not return what was written to {path}", self.backend.name)))
    }

    /// Returns whether the stored content is known to be `content`.
    async fn write_new(&self, path: &str, content: &Bytes) -> Result<bool> {
        // A write would create the directory again, in an empty mount point or in the way of the one that was moved.
        if self.upload_error.is_some()
            && let Some(directory) = &self.backend.directory
            && !tokio::fs::try_exists(directory.join(FORMAT)).await?
        {
            let message = format!("there is no repository at {}; mount its disk, or move it back", self.backend.name);
            return Err(Error::Repository(message));
        }
        self.require_writable()?;
        let error = match self.write(path, content.clone()).await {
            Ok(result) => return Ok(result.extensions.get::<Verified>().is_some()),
            Err(error) => error,
        };
        // An earlier request may have stored the object and lost its response. A retention lock refuses the repetition.
        let is_refusal =
            matches!(error, object_store::Error::PermissionDenied { .. } | object_store::Error::AlreadyExists { .. });
        if is_refusal && self.get(path).await.is_ok_and(|stored| stored.as_ref() == Some(content)) {
            return Ok(true);
        }
        Err(self.failed("write", path, &error))
    }

    /// Writes an object whose name and time are its only information.
    pub(super) async fn put_marker(&self, path: &str) -> Result<()> {
        self.require_writable()?;
        let result = self.write(path, Bytes::from_static(b"socialweb-computer backups\n")).await;
        result.map(drop).map_err(|error| self.failed("write", path, &error))
    }

    /// Like [`Self::put_marker`], without content. A full disk usually still accepts an empty file.
    pub(super) async fn put_empty_marker(&self, path: &str) -> Result<()> {
        self.require_writable()?;
        self.write(path, Bytes::new()).await.map(drop).map_err(|error| self.failed("write", path, &error))
    }

    async fn write(&self, path: &str, content: Bytes) -> object_store::Result<PutResult> {
        let length = content.len() as u64;
        let result = self.backend.store.put(&path.into(), content.into()).await?;
        self.backend.uploaded_bytes.fetch_add(length, Ordering::Relaxed);
        Ok(result)
    }

    pub(super) async fn delete(&self, path: &str) -> Result<()> {
        self.require_writable()?;
        let result = self.backend.store.delete(&path.into()).await;
        self.unless_missing("delete", path, result).map(drop)
    }

    /// Deletes the files `NAME#NUMBER` that a killed process has left in a directory, and that listings hide. This
    /// function blocks.
    pub(super) fn delete_partial_files(&self, directory: &str, is_name: impl Fn(&str) -> bool) -> Result<()> {
        self.require_writable()?;
        let Some(directory) = self.backend.directory.as_ref().map(|root| root.join(directory)) else { return Ok(()) };
        for file in crate::disk::file_names(&directory)? {
            if file.split_once('#').is_some_and(|(name, number)| is_name(name) && number.parse::<u32>().is_ok()) {
                durable_files::remove_if_exists(&directory.join(file))?;
            }
        }
        Ok(())
    }

    fn require_writable(&self) -> Result<()> {
        if self.is_read_only {
            return Err(Error::Repository(format!("{} is open only for reading", self.backend.name)));
        }
        Ok(())
    }

    fn unless_missing<T>(&self, action: &str, path: &str, result: object_store::Result<T>) -> Result<Option<T>> {
        match result {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(|error| self.failed(action, path, &error)),
        }
    }

    fn failed(&self, action: &str, path: &str, error: &object_store::Error) -> Error {
        // The error repeats its direct source, but not the cause of a failed connection.
        let mut message = error.to_string();
        let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
        if let Some(cause) = causes.last().map(ToString::to_string).filter(|cause| !message.contains(cause)) {
            message = format!("{message}: {cause}");
        }
        for secret in &self.backend.secrets {
            message = message.replace(secret, "[redacted]");
        }
        let message = super::failure::explain(&message.replace(char::is_control, " "));
        Error::Repository(format!("cannot {action} {path} in {}: {message}", self.backend.name))
    }
}

fn cancelled() -> Error {
    Error::Repository("the operation on the backups was cancelled".to_owned())
}
