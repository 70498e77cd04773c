//! The marker file that records the format version (the *generation*) of a service's data.
//!
//! The daemon reads it to decide whether a new release can use the data or must migrate it. It is stored in the data
//! directory (the *state root*), so it stays correct after a move or a restore from backup.

use idunn_runtime::Name;
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, fsync, openat, renameat, unlinkat};
use rustix::io::Errno;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

/// The file name in the state root.
pub(super) const MARKER_FILE: &CStr = c".idunn-generation";
const TEMP_FILE: &CStr = c".idunn-generation.new";

/// A suffix for migrated state that no service has written to yet.
const UNTOUCHED_SUFFIX: &str = " untouched";

const MAX_BYTES: u64 = 256;

/// The content of a marker file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GenerationMarker {
    /// The generation of the state.
    pub generation: Name,
    /// Whether only a migration has written to the state, so that it can safely be recreated.
    pub untouched: bool,
}

impl GenerationMarker {
    /// Reads the marker of a state root, if it has one.
    ///
    /// # Errors
    /// Fails if the marker is unreadable or invalid.
    pub(crate) fn read(root: &Path) -> io::Result<Option<Self>> {
        // Any member of the data directory's group could have replaced the file with a symlink or a FIFO.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let directory = openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let file = match directory.and_then(|directory| openat(directory, MARKER_FILE, flags, Mode::empty())) {
            Err(Errno::NOENT) => return Ok(None),
            file => file?,
        };
        let invalid = || {
            let (path, name) = (root.display(), MARKER_FILE.to_string_lossy());
            io::Error::new(ErrorKind::InvalidData, format!("{path}/{name} is not a valid generation marker"))
        };
        if FileType::from_raw_mode(fstat(&file)?.st_mode) != FileType::RegularFile {
            return Err(invalid());
        }
        let mut text = String::new();
        File::from(file).take(MAX_BYTES).read_to_string(&mut text)?;
        let text = text.trim_end();
        let generation = text.strip_suffix(UNTOUCHED_SUFFIX);
        let untouched = generation.is_some();
        let generation = generation.unwrap_or(text).parse().map_err(|_| invalid())?;
        Ok(Some(Self { generation, untouched }))
    }

    /// Writes the marker to a state root, unless it is already current.
    pub(crate) fn write(&self, root: &Path) -> io::Result<()> {
        if Self::read(root).is_ok_and(|existing| existing.as_ref() == Some(self)) {
            return Ok(());
        }
        let directory = openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        self.replace(&directory)
    }

    pub(super) fn replace(&self, root: &OwnedFd) -> io::Result<()> {
        match unlinkat(root, TEMP_FILE, rustix::fs::AtFlags::empty()) {
            Err(Errno::NOENT) | Ok(()) => {}
            Err(error) => return Err(error.into()),
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(openat(root, TEMP_FILE, flags, Mode::from_raw_mode(0o644))?);
        writeln!(file, "{}{}", self.generation, if self.untouched { UNTOUCHED_SUFFIX } else { "" })?;
        file.sync_all()?;
        renameat(root, TEMP_FILE, root, MARKER_FILE)?;
        Ok(fsync(root)?)
    }
}
