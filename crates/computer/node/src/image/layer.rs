//! Unpacks a layer into an overlayfs lower directory, and converts OCI whiteouts to overlayfs whiteouts. The kernel
//! resolves all paths within that directory; see [`crate::rootdir`].

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use oci::layer::{Entry, Kind, Metadata, Summary};
use oci::{Error, ImageOptions, IoContext};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::rootdir::{NewEntry, RootDir, open_no_follow, remove_entry};

/// Unpacks an optionally compressed archive into an empty directory. Implied parent directories inherit their owner and
/// mode from the `lower` layers, which are ordered lowest first.
pub(super) fn unpack(
    mut blob: impl Read,
    directory: &Path,
    lower: &[PathBuf],
    options: &ImageOptions,
) -> Result<Summary, Error> {
    let lower = lower.iter().rev().map(|path| RootDir::open(path)).collect::<Result<Vec<_>, _>>();
    let mut unpacker = Unpacker {
        root: RootDir::open(directory).context("open a layer's directory")?,
        lower: lower.context("open a lower layer")?,
        parent: None,
    };
    oci::layer::read(&mut blob, options, &mut |entry, content| unpacker.entry(entry, content))
}

struct Unpacker {
    root: RootDir,
    /// Ordered highest first.
    lower: Vec<RootDir>,
    /// Caches the last parent directory, because its entries are usually consecutive.
    parent: Option<(PathBuf, OwnedFd)>,
}

const OPAQUE: &str = "trusted.overlay.opaque";
const WHITEOUT_PREFIX: &[u8] = b".wh.";
const WHITEOUT_OPAQUE: &[u8] = b".wh..wh..opq";
const WHITEOUT_META: &[u8] = b".wh..wh.";

impl Unpacker {
    fn entry(&mut self, Entry { path, kind, metadata }: Entry, content: &mut dyn Read) -> Result<(), Error> {
        let path = Path::new(OsStr::from_bytes(&path));
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            // The root directory itself.
            let root = self.root.open_at(Path::new("."), OFlags::RDONLY | OFlags::DIRECTORY);
            return set_owner_and_mode(&root.context("open a layer's directory")?, &metadata).context("unpack a layer");
        };
        let name = name.to_owned();
        let parent = self.parent(parent).context("create a layer's directory")?;
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
            return whiteout(&parent, &name, OsStr::from_bytes(hidden)).context("remove a file in a layer");
        }
        match kind {
            Kind::Directory => {
                directory(&parent, &name, &metadata).context("unpack a directory")?;
                // The directory may have replaced a component of the cached path.
                self.parent = None;
            }
            Kind::File(_) => {
                remove_existing(&parent, &name).context("unpack a file")?;
                file(&parent, &name, &metadata, content).context("unpack a file")?;
            }
            Kind::Symlink(target) => {
                remove_existing(&parent, &name).context("unpack a link")?;
                rustix::fs::symlinkat(OsStr::from_bytes(&target), &parent, &name).context("unpack a link")?;
                set_owner(&parent, &name, &metadata).context("unpack a link")?;
                self.parent = None;
            }
            Kind::HardLink(target) => {
                let target = PathBuf::from(OsString::from_vec(target));
                remove_existing(&parent, &name).context("unpack a hard link")?;
                self.hard_link(&target, &parent, &name).context("unpack a hard link")?;
            }
            Kind::Fifo => {
                remove_existing(&parent, &name).context("unpack a pipe")?;
                let mode = Mode::from_raw_mode(metadata.mode);
                rustix::fs::mknodat(&parent, &name, FileType::Fifo, mode, 0).context("unpack a pipe")?;
                set_owner(&parent, &name, &metadata).context("unpack a pipe")?;
            }
            // Root file systems are mounted without devices.
            Kind::CharDevice(..) | Kind::BlockDevice(..) => {}
        }
        Ok(())
    }

    fn parent(&mut self, path: &Path) -> io::Result<OwnedFd> {
        if let Some((known, directory)) = &self.parent
            && known == path
        {
            return directory.try_clone();
        }
        let lower = &self.lower;
        let found = self.root.create_directory(path, &|missing| lower_entry(lower, missing))?;
        // Reopen without O_PATH, so that attributes can be set.
        let found =
            rustix::fs::openat(&found, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        self.parent = Some((path.to_owned(), found.try_clone()?));
        Ok(found)
    }

    fn hard_link(&self, target: &Path, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let (Some(directory), Some(target_name)) = (target.parent(), target.file_name()) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let directory = self.root.open_at(directory, OFlags::PATH | OFlags::DIRECTORY)?;
        Ok(rustix::fs::linkat(directory, target_name, parent, name, AtFlags::empty())?)
    }
}

/// Returns the directory or symlink that the lower layers have at `path`.
fn lower_entry(lower: &[RootDir], path: &Path) -> Option<NewEntry> {
    for root in lower {
        let Ok(stat) = root.stat(path) else { continue };
        return match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Some(NewEntry::Directory { mode: stat.st_mode, uid: stat.st_uid, gid: stat.st_gid }),
            FileType::Symlink => {
                let link = root.open_at(path, OFlags::PATH | OFlags::NOFOLLOW).ok()?;
                let target = rustix::fs::readlinkat(link, "", Vec::new()).ok()?;
                Some(NewEntry::Link(PathBuf::from(OsString::from_vec(target.into_bytes()))))
            }
            // A whiteout, or a file that becomes a directory.
            _ => None,
        };
    }
    None
}

fn whiteout(parent: &OwnedFd, name: &OsStr, hidden: &OsStr) -> io::Result<()> {
    if name.as_bytes() == WHITEOUT_OPAQUE {
        return Ok(rustix::fs::fsetxattr(parent, OPAQUE, b"y", XattrFlags::empty())?);
    }
    if name.as_bytes().starts_with(WHITEOUT_META) || hidden.is_empty() || hidden == "." || hidden == ".." {
        return Ok(());
    }
    match rustix::fs::mknodat(parent, hidden, FileType::CharacterDevice, Mode::empty(), 0) {
        // The same layer deletes and recreates the entry. A directory then becomes opaque.
        Err(Errno::EXIST) => match open_no_follow(parent, hidden, OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(directory) => Ok(rustix::fs::fsetxattr(directory, OPAQUE, b"y", XattrFlags::empty())?),
            Err(_) => Ok(()),
        },
        result => Ok(result?),
    }
}

/// Removes an earlier entry with the same name.
fn remove_existing(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    remove_entry(parent, name)
}

fn directory(parent: &OwnedFd, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
    let existing = match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Some(FileType::from_raw_mode(stat.st_mode)),
        Err(Errno::NOENT) => None,
        Err(error) => return Err(error.into()),
    };
    if existing != Some(FileType::Directory) {
        remove_existing(parent, name)?;
        rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700))?;
    }
    let created = open_no_follow(parent, name, OFlags::RDONLY | OFlags::DIRECTORY)?;
    if existing == Some(FileType::CharacterDevice) {
        rustix::fs::fsetxattr(&created, OPAQUE, b"y", XattrFlags::empty())?;
    }
    set_owner_and_mode(&created, metadata)
}

fn file(parent: &OwnedFd, name: &OsStr, metadata: &Metadata, content: &mut dyn Read) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::openat(parent, name, flags, Mode::from_raw_mode(0o600))?);
    io::copy(content, &mut file)?;
    set_owner_and_mode(&file, metadata)?;
    for (name, value) in &metadata.xattrs {
        match rustix::fs::fsetxattr(&file, OsStr::from_bytes(name), value, XattrFlags::empty()) {
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let time = Timespec { tv_sec: metadata.modified, tv_nsec: 0 };
    Ok(rustix::fs::futimens(&file, &Timestamps { last_access: time, last_modification: time })?)
}

fn set_owner_and_mode(file: impl std::os::fd::AsFd, metadata: &Metadata) -> io::Result<()> {
    rustix::fs::fchown(&file, Some(Uid::from_raw(metadata.uid)), Some(Gid::from_raw(metadata.gid)))?;
    Ok(rustix::fs::fchmod(&file, Mode::from_raw_mode(metadata.mode))?)
}

fn set_owner(parent: &OwnedFd, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(metadata.uid), Gid::from_raw(metadata.gid));
    Ok(rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
}
