//! Reads, writes and watches small files.

use durable_files::{AtomicFile, Durability};
use runtime::BoxError;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use serde::de::DeserializeOwned;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Returns the location of the absolute path `path` in the file system at `root`.
pub(crate) fn under(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    root.join(path.strip_prefix("/").unwrap_or(path))
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, BoxError> {
    let bytes = fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(serde_json::from_slice(&bytes).map_err(|error| format!("{} is invalid: {error}", path.display()))?)
}

/// Replaces a file atomically. The file and any new directories are accessible only to their owner.
pub(crate) fn write_with_parents(path: &Path, content: &[u8]) -> io::Result<()> {
    create_parents(path)?;
    AtomicFile::new(path).durability(Durability::None).write(content)
}

/// Waits until a file exists, even an empty one. Creates its directory if necessary.
pub(crate) async fn wait_until_exists(path: PathBuf) -> io::Result<()> {
    create_parents(&path)?;
    let watch = FileWatch::new(path)?;
    while !watch.path.try_exists()? {
        watch.directory_changed().await?;
    }
    Ok(())
}

pub(crate) fn create_parents(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(parent(path)?)
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| io::Error::other(format!("{} is not the path of a file", path.display())))
}

/// Reports each new content of a file, which need not exist yet.
pub(crate) struct FileWatch {
    path: PathBuf,
    inotify: AsyncFd<OwnedFd>,
    last_content: Vec<u8>,
}

impl FileWatch {
    /// Starts to watch `path`. Its directory must exist.
    pub(crate) fn new(path: PathBuf) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&inotify, parent(&path)?, WatchFlags::CLOSE_WRITE | WatchFlags::MOVED_TO)?;
        #[expect(deprecated, reason = "the replacement is unsafe, and an `OwnedFd` cannot change its descriptor")]
        let inotify = AsyncFd::with_interest(inotify, Interest::READABLE)?;
        Ok(Self { path, inotify, last_content: Vec::new() })
    }

    /// Waits until the file has content that is not empty and differs from the previous result.
    pub(crate) async fn next(&mut self) -> io::Result<&[u8]> {
        loop {
            match fs::read(&self.path) {
                Ok(content) if !content.is_empty() && content != self.last_content => {
                    self.last_content = content;
                    return Ok(&self.last_content);
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            self.directory_changed().await?;
        }
    }

    /// Any event in the directory leads to another read, so the events need no decoding.
    async fn directory_changed(&self) -> io::Result<()> {
        let discard_events = |inotify: &OwnedFd| Ok(rustix::io::read(inotify, &mut [0; 4096])?);
        self.inotify.async_io(Interest::READABLE, discard_events).await.map(drop)
    }
}
