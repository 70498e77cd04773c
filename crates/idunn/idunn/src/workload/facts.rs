//! What the kernel says of a process: who it is, what it runs, whose it is.

use super::{Error, Process, Tried};
use idunn_runtime::Digest;
use os_linux::process::{self, ProcessId};
use ring::digest::{Context, SHA256};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Digests that are remembered; when there are more, programs are digested again.
const MOST_DIGESTS: usize = 256;

/// A file's identity together with what changes whenever its content does: device, inode, size, change time.
type Version = (u64, u64, u64, (i64, i64));

/// Reads facts, and digests each version of a program once.
#[derive(Debug, Default)]
pub(super) struct Facts {
    digests: Mutex<HashMap<Version, Digest>>,
    boot_id: OnceLock<String>,
}

impl Facts {
    /// The boot of this host, which no process outlives.
    pub(super) fn boot_id(&self) -> Result<&str, Error> {
        if let Some(known) = self.boot_id.get() {
            return Ok(known);
        }
        let read = process::boot_id().tried(|| "read the id of this boot".to_owned())?;
        Ok(self.boot_id.get_or_init(|| read))
    }

    /// The process as the kernel shows it; `None` when it has ended.
    pub(super) fn process(&self, id: ProcessId) -> Result<Option<Process>, Error> {
        let facts = self
            .digest(Path::new(&format!("/proc/{}/exe", id.pid)))
            .and_then(|executable| Ok(Process { id, boot_id: process::boot_id()?, executable, uid: uid(id.pid)? }));
        // Asked last: if the id still means the same process now, what was read was its own.
        let started = process::start_ticks(id.pid).tried(|| format!("read the start of process {}", id.pid))?;
        match facts {
            _ if started != Some(id.start_ticks) => Ok(None),
            // A process that is ending loses its program first.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            facts => facts.map(Some).tried(|| format!("read the program and user of process {}", id.pid)),
        }
    }

    /// Refuses a program that is not the one that was released.
    pub(super) fn expect(&self, program: &Path, released: &Digest) -> Result<(), Error> {
        let found = self.digest(program).tried(|| format!("read {}", program.display()))?;
        if found == *released {
            return Ok(());
        }
        let program = program.display();
        Err(Error::Refused(format!(
            "{program} is not the program that was released: it is {found}, expected {released}"
        )))
    }

    /// The digest of a file, which is worked out again only when the file has changed.
    fn digest(&self, path: &Path) -> io::Result<Digest> {
        let mut file = File::open(path)?;
        let version = version(&file)?;
        if let Some(known) = self.known().get(&version) {
            return Ok(*known);
        }
        let mut context = Context::new(&SHA256);
        let mut buffer = vec![0; 1 << 16];
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                count => context.update(&buffer[..count]),
            }
        }
        let digest = Digest::from_bytes(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"));
        let mut known = self.known();
        if known.len() >= MOST_DIGESTS {
            known.clear();
        }
        known.insert(version, digest);
        Ok(digest)
    }

    fn known(&self) -> std::sync::MutexGuard<'_, HashMap<Version, Digest>> {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn version(file: &File) -> io::Result<Version> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino(), metadata.size(), (metadata.ctime(), metadata.ctime_nsec())))
}

/// The effective user of a process.
fn uid(pid: u32) -> io::Result<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:")?.split_ascii_whitespace().nth(1)?.parse().ok())
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("/proc/{pid}/status names no user")))
}
