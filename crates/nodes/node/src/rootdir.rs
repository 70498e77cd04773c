//! File access confined to a directory. The kernel resolves each path as if the directory were `/`, so symlinks and
//! `..` cannot escape it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Uid};
use rustix::io::Errno;

/// Maximum number of symlinks to follow in one path.
const MAX_SYMLINKS: u32 = 40;

/// An open root directory.
pub(crate) struct RootDir(OwnedFd);

impl RootDir {
    /// Opens an existing directory.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(CWD, path, flags, Mode::empty())?))
    }

    /// Opens a path, following links within the root.
    pub(crate) fn open_at(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        self.open_with(path, flags, ResolveFlags::NO_MAGICLINKS)
    }

    /// Opens or creates a directory. Fails if the path contains a symlink.
    pub(crate) fn create_directory_no_follow(&self, path: &Path) -> io::Result<OwnedFd> {
        let open = || self.open_with(path, OFlags::PATH | OFlags::DIRECTORY, ResolveFlags::NO_SYMLINKS);
        match open() {
            Err(Errno::NOENT) => {
                self.create_directory(path, &|_| None)?;
                Ok(open()?)
            }
            result => Ok(result?),
        }
    }

    fn open_with(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        let (flags, resolve) = (flags | OFlags::CLOEXEC, resolve | ResolveFlags::IN_ROOT);
        loop {
            match rustix::fs::openat2(&self.0, to_relative(path), flags, Mode::empty(), resolve) {
                // openat2(2) requests a retry after a concurrent rename.
                Err(Errno::AGAIN) => continue,
                result => return result,
            }
        }
    }

    /// Returns a file's metadata without following a final symlink.
    pub(crate) fn stat(&self, path: &Path) -> Result<Stat, Errno> {
        let file = self.open_at(path, OFlags::PATH | OFlags::NOFOLLOW)?;
        rustix::fs::fstat(file)
    }

    /// Opens a directory, creating it and its parents if necessary. For each missing one, `entry_for_missing` may
    /// supply its owner and mode, or a symlink to create instead.
    pub(crate) fn create_directory(
        &self,
        path: &Path,
        entry_for_missing: &dyn Fn(&Path) -> Option<NewEntry>,
    ) -> io::Result<OwnedFd> {
        self.create_components(path, entry_for_missing, MAX_SYMLINKS)
    }

    fn create_components(
        &self,
        path: &Path,
        entry_for_missing: &dyn Fn(&Path) -> Option<NewEntry>,
        symlinks_left: u32,
    ) -> io::Result<OwnedFd> {
        let mut current = PathBuf::from("/");
        let mut directory = self.open_directory(&current)?;
        for component in normalize(path)?.components() {
            let Component::Normal(name) = component else { continue };
            current.push(name);
            directory = match self.open_directory(&current) {
                Ok(opened) => opened,
                Err(Errno::NOENT) => {
                    self.create_component(&directory, name, &current, entry_for_missing, symlinks_left)?
                }
                Err(error) => return Err(error.into()),
            };
        }
        Ok(directory)
    }

    fn create_component(
        &self,
        parent: &OwnedFd,
        name: &OsStr,
        path: &Path,
        entry_for_missing: &dyn Fn(&Path) -> Option<NewEntry>,
        symlinks_left: u32,
    ) -> io::Result<OwnedFd> {
        let symlinks_left = symlinks_left.checked_sub(1).ok_or(Errno::LOOP)?;
        let symlink_target = match rustix::fs::readlinkat(parent, name, Vec::new()) {
            Ok(target) => Some(PathBuf::from(OsString::from_vec(target.into_bytes()))),
            Err(Errno::NOENT) => match entry_for_missing(path) {
                Some(NewEntry::Link(target)) => {
                    rustix::fs::symlinkat(&target, parent, name)?;
                    Some(target)
                }
                entry => {
                    match rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700)) {
                        // Another process created it concurrently.
                        Err(Errno::EXIST) => return Ok(self.open_directory(path)?),
                        result => result?,
                    }
                    let directory = open_no_follow(parent, name, OFlags::RDONLY | OFlags::DIRECTORY)?;
                    let mode = match entry {
                        Some(NewEntry::Directory { mode, uid, gid }) => {
                            rustix::fs::fchown(&directory, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
                            mode & 0o7777
                        }
                        _ => 0o755,
                    };
                    rustix::fs::fchmod(&directory, Mode::from_raw_mode(mode))?;
                    return Ok(directory);
                }
            },
            Err(error) => return Err(error.into()),
        };
        // Create the target of a dangling symlink.
        self.create_components(
            &link_target(path, &symlink_target.unwrap_or_default()),
            entry_for_missing,
            symlinks_left,
        )
    }

    /// Opens a file, creating it and its parents if necessary.
    pub(crate) fn create_file(&self, path: &Path) -> io::Result<OwnedFd> {
        let mut path = normalize(path)?;
        for _ in 0..MAX_SYMLINKS {
            match self.open_at(&path, OFlags::PATH) {
                Err(Errno::NOENT) => {}
                result => return Ok(result?),
            }
            let name = path.file_name().ok_or(Errno::ISDIR)?.to_owned();
            let parent = self.create_directory(path.parent().unwrap_or(Path::new("/")), &|_| None)?;
            match rustix::fs::readlinkat(&parent, &name, Vec::new()) {
                // Create the target of a dangling symlink.
                Ok(target) => path = normalize(&link_target(&path, Path::new(OsStr::from_bytes(target.to_bytes()))))?,
                Err(Errno::NOENT) => {
                    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                    return Ok(rustix::fs::openat(&parent, &name, flags, Mode::from_raw_mode(0o644))?);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(Errno::LOOP.into())
    }

    fn open_directory(&self, path: &Path) -> Result<OwnedFd, Errno> {
        self.open_at(path, OFlags::PATH | OFlags::DIRECTORY)
    }

    /// Reads up to `max_bytes` of a file. Returns `None` if the path is not a regular file.
    pub(crate) fn read(&self, path: &Path, max_bytes: u64) -> io::Result<Option<Vec<u8>>> {
        let file = match self.open_at(path, OFlags::RDONLY | OFlags::NONBLOCK) {
            Ok(file) => file,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::RegularFile {
            return Ok(None);
        }
        let mut content = Vec::new();
        File::from(file).take(max_bytes).read_to_end(&mut content)?;
        Ok(Some(content))
    }
}

impl AsFd for RootDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The entry to create for a missing path component.
pub(crate) enum NewEntry {
    Directory {
        mode: u32,
        uid: u32,
        gid: u32,
    },
    /// A symbolic link.
    Link(PathBuf),
}

/// Opens a directory entry without following a symlink.
pub(crate) fn open_no_follow(directory: impl AsFd, name: &OsStr, flags: OFlags) -> Result<OwnedFd, Errno> {
    rustix::fs::openat(directory, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Removes an entry of a directory, with everything in it.
pub(crate) fn remove_entry(directory: impl AsFd, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(&directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => {}
        Err(Errno::NOENT) => return Ok(()),
        result => return Ok(result?),
    }
    remove_contents(&open_no_follow(&directory, name, OFlags::RDONLY | OFlags::DIRECTORY)?)?;
    Ok(rustix::fs::unlinkat(&directory, name, AtFlags::REMOVEDIR)?)
}

/// Removes everything in a directory.
pub(crate) fn remove_contents(directory: &OwnedFd) -> io::Result<()> {
    for entry in rustix::fs::Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name != c"." && name != c".." {
            let name = OsString::from_vec(name.to_bytes().to_vec());
            remove_entry(directory, &name)?;
        }
    }
    Ok(())
}

/// Resolves `.` and `..` lexically, stopping at the root.
pub(crate) fn normalize(path: &Path) -> io::Result<PathBuf> {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normalized.push(name),
            Component::ParentDir => {
                normalized.pop();
            }
            Component::CurDir | Component::RootDir => {}
            Component::Prefix(_) => return Err(io::ErrorKind::InvalidInput.into()),
        }
    }
    Ok(normalized)
}

/// Returns the target path of the symlink at `path`. Symlinks in the parent are rare, so they are resolved again
/// instead of being cached.
fn link_target(path: &Path, target: &Path) -> PathBuf {
    path.parent().unwrap_or(Path::new("/")).join(target)
}

/// Makes a path relative and non-empty, as `openat2` requires.
fn to_relative(path: &Path) -> &Path {
    let relative = path.strip_prefix("/").unwrap_or(path);
    if relative.as_os_str().is_empty() { Path::new(".") } else { relative }
}
