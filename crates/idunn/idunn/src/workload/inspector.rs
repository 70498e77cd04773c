//! Reads the identity, executable digest and user of a process from `/proc`.

use super::{Error, Process};
use idunn_runtime::Digest;
use os_linux::process::{self, ProcessId};
use parking_lot::Mutex;
use runtime::IoContext;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

/// The digest cache is cleared when it reaches this size.
const CACHE_CAPACITY: usize = 256;

/// Identifies one version of a file: device, inode, size and ctime.
type FileVersion = (u64, u64, u64, (i64, i64));

/// Inspects processes, and caches executable digests and the boot ID.
#[derive(Debug, Default)]
pub(super) struct ProcessInspector {
    digests: Mutex<HashMap<FileVersion, Digest>>,
    boot_id: OnceLock<String>,
}

impl ProcessInspector {
    pub(super) fn boot_id(&self) -> Result<&str, Error> {
        if let Some(cached) = self.boot_id.get() {
            return Ok(cached);
        }
        let boot_id = process::boot_id().context("read the id of this boot")?;
        Ok(self.boot_id.get_or_init(|| boot_id))
    }

    /// Returns the identity of a process, or `None` if it has exited.
    pub(super) fn process(&self, id: ProcessId) -> Result<Option<Process>, Error> {
        let identity = self.digest(Path::new(&format!("/proc/{}/exe", id.pid))).and_then(|executable| {
            Ok(Process { id, boot_id: process::boot_id()?, executable, uid: effective_uid(id.pid)? })
        });
        // Check the start time last. If it still matches, the PID was not reused during the reads above.
        let start_ticks =
            process::start_ticks(id.pid).with_context(|| format!("read the start of process {}", id.pid))?;
        match identity {
            _ if start_ticks != Some(id.start_ticks) => Ok(None),
            // `/proc/PID/exe` disappears while a process is exiting.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            identity => {
                Ok(identity.map(Some).with_context(|| format!("read the program and user of process {}", id.pid))?)
            }
        }
    }

    /// Checks that an executable has the digest that was recorded when its release was built.
    pub(super) fn verify_executable(&self, program: &Path, expected: &Digest) -> Result<(), Error> {
        let actual = self.digest(program).with_context(|| format!("read {}", program.display()))?;
        if actual == *expected {
            return Ok(());
        }
        let program = program.display();
        Err(Error::Refused(format!(
            "{program} is not the program that was released: it is {actual}, expected {expected}"
        )))
    }

    /// Returns the digest of a file, cached until the file changes.
    fn digest(&self, path: &Path) -> io::Result<Digest> {
        let file = File::open(path)?;
        let version = file_version(&file)?;
        if let Some(cached) = self.cache().get(&version) {
            return Ok(*cached);
        }
        let digest = Digest::from_bytes(supervision::digest::sha256(file)?);
        let mut cache = self.cache();
        if cache.len() >= CACHE_CAPACITY {
            cache.clear();
        }
        cache.insert(version, digest);
        Ok(digest)
    }

    fn cache(&self) -> parking_lot::MutexGuard<'_, HashMap<FileVersion, Digest>> {
        self.digests.lock()
    }
}

fn file_version(file: &File) -> io::Result<FileVersion> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino(), metadata.size(), (metadata.ctime(), metadata.ctime_nsec())))
}

/// The effective user of a process.
fn effective_uid(pid: u32) -> io::Result<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:")?.split_ascii_whitespace().nth(1)?.parse().ok())
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("/proc/{pid}/status names no user")))
}
