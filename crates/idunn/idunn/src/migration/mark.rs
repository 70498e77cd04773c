//! What is written beside a service's state: of which generation it is. So no release takes it for another, whoever moved it
//! there, brought it back from a backup, or changed the binding.

use idunn_runtime::Name;
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, fsync, openat, renameat, unlinkat};
use rustix::io::Errno;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

/// The file, in the state root.
pub(super) const MARK: &CStr = c".idunn-generation";
const NEW_MARK: &CStr = c".idunn-generation.new";

/// Follows the generation of state that a migration made and no service has written to.
const UNTOUCHED: &str = " untouched";

/// More than any mark has.
const MOST_BYTES: u64 = 256;

/// What is known of the state in a place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Its generation.
    pub generation: Name,
    /// Whether only a migration has written there, so that nothing is lost if it is made anew.
    pub untouched: bool,
}

impl Mark {
    /// The mark of a state root, if it has one.
    ///
    /// # Errors
    /// When it cannot be read, or is none.
    pub fn read(root: &Path) -> io::Result<Option<Self>> {
        // Whoever is of the state's group may have put anything there.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let directory = openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let file = match directory.and_then(|directory| openat(directory, MARK, flags, Mode::empty())) {
            Err(Errno::NOENT) => return Ok(None),
            file => file?,
        };
        let no_mark = || {
            let (place, name) = (root.display(), MARK.to_string_lossy());
            io::Error::new(ErrorKind::InvalidData, format!("{place}/{name} is no mark"))
        };
        if FileType::from_raw_mode(fstat(&file)?.st_mode) != FileType::RegularFile {
            return Err(no_mark());
        }
        let mut text = String::new();
        File::from(file).take(MOST_BYTES).read_to_string(&mut text)?;
        let text = text.trim_end();
        let generation = text.strip_suffix(UNTOUCHED);
        let untouched = generation.is_some();
        let generation = generation.unwrap_or(text).parse().map_err(|_| no_mark())?;
        Ok(Some(Self { generation, untouched }))
    }

    /// Writes the mark of a state root, unless it has that already.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn write(&self, root: &Path) -> io::Result<()> {
        if Self::read(root).is_ok_and(|found| found.as_ref() == Some(self)) {
            return Ok(());
        }
        let directory = openat(CWD, root, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        self.replace(&directory)
    }

    pub(super) fn replace(&self, root: &OwnedFd) -> io::Result<()> {
        match unlinkat(root, NEW_MARK, rustix::fs::AtFlags::empty()) {
            Err(Errno::NOENT) | Ok(()) => {}
            Err(error) => return Err(error.into()),
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(openat(root, NEW_MARK, flags, Mode::from_raw_mode(0o644))?);
        writeln!(file, "{}{}", self.generation, if self.untouched { UNTOUCHED } else { "" })?;
        file.sync_all()?;
        renameat(root, NEW_MARK, root, MARK)?;
        Ok(fsync(root)?)
    }
}
