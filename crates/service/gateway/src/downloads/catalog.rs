//! Finds the client's archives on disk, and caches their checksums.

use crate::{Error, Result};
use oci::{Digest, DigestReader};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Each platform, and the name that `cargo xtask dist` gives its archive. No other file is ever served.
const PLATFORMS: [(&str, &str); 6] = [
    ("Linux, x86-64", "socialweb-x86_64-linux.tar.gz"),
    ("Linux, arm64", "socialweb-aarch64-linux.tar.gz"),
    ("macOS, Apple silicon", "socialweb-aarch64-macos.tar.gz"),
    ("macOS, Intel", "socialweb-x86_64-macos.tar.gz"),
    ("Windows, x86-64", "socialweb-x86_64-windows.zip"),
    ("Windows, arm64", "socialweb-aarch64-windows.zip"),
];

pub(super) struct Archive {
    pub(super) platform: &'static str,
    pub(super) name: &'static str,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    pub(super) digest: Digest,
}

/// Changes when a file is replaced or written, or gets other permissions.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    changed_at: (i64, i64),
}

pub(super) struct Catalog(Arc<Mutex<Scanner>>);

impl Catalog {
    pub(super) fn new(directories: Vec<PathBuf>) -> Self {
        Self(Arc::new(Mutex::new(Scanner { directories, digests: HashMap::new(), failures: HashMap::new() })))
    }

    /// Lists the archives that exist now. The first directory that has a platform's archive provides it.
    #[expect(
        clippy::disallowed_methods,
        reason = "the lock allows one scan at a time, which hashes only changed files"
    )]
    pub(super) async fn list(&self) -> Result<Vec<Archive>> {
        let mut scanner = self.0.clone().lock_owned().await;
        runtime::spawn_blocking(move || scanner.scan()).await.map_err(Error::internal)
    }
}

struct Scanner {
    directories: Vec<PathBuf>,
    digests: HashMap<PathBuf, (FileVersion, Digest)>,
    /// The last logged error of each file, so that anonymous requests cannot fill the log.
    failures: HashMap<PathBuf, io::ErrorKind>,
}

impl Scanner {
    fn scan(&mut self) -> Vec<Archive> {
        PLATFORMS.into_iter().filter_map(|(platform, name)| self.find(platform, name)).collect()
    }

    fn find(&mut self, platform: &'static str, name: &'static str) -> Option<Archive> {
        let paths: Vec<PathBuf> = self.directories.iter().map(|directory| directory.join(name)).collect();
        for path in paths {
            match self.inspect(&path) {
                Ok((version, digest)) => return Some(Archive { platform, name, path, bytes: version.bytes, digest }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let last_failure = self.failures.insert(path.clone(), error.kind());
                    if last_failure != Some(error.kind()) {
                        tracing::warn!(path = %path.display(), %error, "cannot read the client's archive; it is not offered");
                    }
                }
            }
        }
        None
    }

    fn inspect(&mut self, path: &Path) -> io::Result<(FileVersion, Digest)> {
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let changed_at = (metadata.ctime(), metadata.ctime_nsec());
        let version = FileVersion { inode: metadata.ino(), bytes: metadata.len(), changed_at };
        if let Some((cached_version, digest)) = self.digests.get(path)
            && *cached_version == version
        {
            return Ok((version, digest.clone()));
        }
        let (digest, _) = DigestReader::new(File::open(path)?, version.bytes).finish()?;
        self.digests.insert(path.to_owned(), (version, digest.clone()));
        Ok((version, digest))
    }
}
