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
/// mode from the `lower_layers` layers, which are ordered lowest first.
pub(super) fn unpack(
    mut blob: impl Read,
    directory: &Path,
    lower_layers: &[PathBuf],
    options: &ImageOptions,
) -> Result<Summary, Error> {
    let lower_layers = lower_layers.iter().rev().map(|path| RootDir::open(path)).collect::<Result<Vec<_>, _>>();
    let mut unpacker = Unpacker {
        root: RootDir::open(directory).context("open a layer's directory")?,
        lower_layers: lower_layers.context("open a lower layer")?,
        cached_parent: None,
    };
    oci::layer::read(&mut blob, options, &mut |entry, content| unpacker.unpack_entry(entry, content))
}

struct Unpacker {
    root: RootDir,
    /// Ordered highest first.
    lower_layers: Vec<RootDir>,
    /// Caches the last parent directory, because its entries are usually consecutive.
    cached_parent: Option<(PathBuf, OwnedFd)>,
}

const OPAQUE_XATTR: &str = "trusted.overlay.opaque";
const WHITEOUT_PREFIX: &[u8] = b".wh.";
const WHITEOUT_OPAQUE: &[u8] = b".wh..wh..opq";
const WHITEOUT_META: &[u8] = b".wh..wh.";

impl Unpacker {
    fn unpack_entry(&mut self, Entry { path, kind, metadata }: Entry, content: &mut dyn Read) -> Result<(), Error> {
        let path = Path::new(OsStr::from_bytes(&path));
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            // The root directory itself.
            let root = self.root.open_at(Path::new("."), OFlags::RDONLY | OFlags::DIRECTORY);
            return set_owner_and_mode(&root.context("open a layer's directory")?, &metadata).context("unpack a layer");
        };
        let name = name.to_owned();
        let parent = self.open_parent(parent).context("create a layer's directory")?;
        if let Some(deleted_name) = name.as_bytes().strip_prefix(WHITEOUT_PREFIX) {
            return create_whiteout(&parent, &name, OsStr::from_bytes(deleted_name))
                .context("remove a file in a layer");
        }
        match kind {
            Kind::Directory => {
                unpack_directory(&parent, &name, &metadata).context("unpack a directory")?;
                // The directory may have replaced a component of the cached path.
                self.cached_parent = None;
            }
            Kind::File(_) => {
                remove_existing(&parent, &name).context("unpack a file")?;
                unpack_file(&parent, &name, &metadata, content).context("unpack a file")?;
            }
            Kind::Symlink(target) => {
                remove_existing(&parent, &name).context("unpack a link")?;
                rustix::fs::symlinkat(OsStr::from_bytes(&target), &parent, &name).context("unpack a link")?;
                set_owner(&parent, &name, &metadata).context("unpack a link")?;
                self.cached_parent = None;
            }
            Kind::HardLink(target) => {
                let target = PathBuf::from(OsString::from_vec(target));
                remove_existing(&parent, &name).context("unpack a hard link")?;
                self.create_hard_link(&target, &parent, &name).context("unpack a hard link")?;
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

    fn open_parent(&mut self, path: &Path) -> io::Result<OwnedFd> {
        if let Some((cached_path, directory)) = &self.cached_parent
            && cached_path == path
        {
            return directory.try_clone();
        }
        let lower_layers = &self.lower_layers;
        let directory = self.root.create_directory(path, &|missing| lower_entry(lower_layers, missing))?;
        // Reopen without O_PATH, so that attributes can be set.
        let directory =
            rustix::fs::openat(&directory, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        self.cached_parent = Some((path.to_owned(), directory.try_clone()?));
        Ok(directory)
    }

    fn create_hard_link(&self, target: &Path, parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
        let (Some(directory), Some(target_name)) = (target.parent(), target.file_name()) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let directory = self.root.open_at(directory, OFlags::PATH | OFlags::DIRECTORY)?;
        Ok(rustix::fs::linkat(directory, target_name, parent, name, AtFlags::empty())?)
    }
}

/// Returns the directory or symlink that the lower layers have at `path`.
fn lower_entry(lower_layers: &[RootDir], path: &Path) -> Option<NewEntry> {
    for root in lower_layers {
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

fn create_whiteout(parent: &OwnedFd, name: &OsStr, deleted_name: &OsStr) -> io::Result<()> {
    if name.as_bytes() == WHITEOUT_OPAQUE {
        return Ok(rustix::fs::fsetxattr(parent, OPAQUE_XATTR, b"y", XattrFlags::empty())?);
    }
    if name.as_bytes().starts_with(WHITEOUT_META)
        || deleted_name.is_empty()
        || deleted_name == "."
        || deleted_name == ".."
    {
        return Ok(());
    }
    match rustix::fs::mknodat(parent, deleted_name, FileType::CharacterDevice, Mode::empty(), 0) {
        // The same layer deletes and recreates the entry. A directory then becomes opaque.
        Err(Errno::EXIST) => match open_no_follow(parent, deleted_name, OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(directory) => Ok(rustix::fs::fsetxattr(directory, OPAQUE_XATTR, b"y", XattrFlags::empty())?),
            Err(_) => Ok(()),
        },
        result => Ok(result?),
    }
}

/// Removes an earlier entry with the same name.
fn remove_existing(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    remove_entry(parent, name)
}

fn unpack_directory(parent: &OwnedFd, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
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
        rustix::fs::fsetxattr(&created, OPAQUE_XATTR, b"y", XattrFlags::empty())?;
    }
    set_owner_and_mode(&created, metadata)
}

fn unpack_file(parent: &OwnedFd, name: &OsStr, metadata: &Metadata, content: &mut dyn Read) -> io::Result<()> {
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
