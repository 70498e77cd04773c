//! Trees of files that others have made, which may be deeper than a stack is.

#[cfg(test)]
mod tests;

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, Stat, fstat, openat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;
use std::collections::HashSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// Removes a directory and everything in it. Unlike [`std::fs::remove_dir_all`] it takes neither stack nor descriptors for each
/// level, so whoever fills the directory cannot end this process: what is deep inside is moved up first.
///
/// # Errors
/// When there is no such directory, and when something in it cannot be removed, such as what is mounted there.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_at(CWD, path)
}

/// As [`remove`], of a directory in one that is open, so that nobody can lead elsewhere meanwhile.
///
/// # Errors
/// As those of [`remove`].
pub fn remove_at(above: impl AsFd, path: impl Arg + Copy) -> io::Result<()> {
    let top = open(&above, path)?;
    let mut moved = 0;
    while clear(&top, &mut moved)? {}
    Ok(unlinkat(above, path, AtFlags::REMOVEDIR)?)
}

/// Bytes on the disk that a directory takes with everything in it, a file with several names once. What comes or goes
/// meanwhile may count or not.
///
/// # Errors
/// As those of [`visit`].
pub fn size(path: &Path) -> io::Result<u64> {
    let (mut bytes, mut shared) = (0, HashSet::new());
    visit(path, |_, _, found| {
        let directory = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        if directory || found.st_nlink == 1 || shared.insert((found.st_dev, found.st_ino)) {
            // In units of 512 bytes, whatever the blocks of the file system are.
            bytes += u64::try_from(found.st_blocks).unwrap_or_default() * 512;
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Looks at everything in a directory: at each by the open directory that it is in and its name there. It takes one
/// descriptor, however deep the directory is.
///
/// # Errors
/// Those of `each`, when there is no such directory, and when a directory was moved that was just being looked at.
pub fn visit(path: &Path, mut each: impl FnMut(&OwnedFd, &CStr, &Stat) -> io::Result<()>) -> io::Result<()> {
    let mut here = open(CWD, path)?;
    // The directories on the way, each with those in it that were not looked at yet.
    let mut way = vec![(inode(&here)?, look(&here, &mut each)?)];
    while let Some((_, names)) = way.last_mut() {
        if let Some(name) = names.pop() {
            match open(&here, &*name) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                inner => {
                    here = inner?;
                    way.push((inode(&here)?, look(&here, &mut each)?));
                }
            }
            continue;
        }
        way.pop();
        if let Some((above, _)) = way.last() {
            here = open(&here, c"..")?;
            if inode(&here)? != *above {
                return Err(io::Error::new(io::ErrorKind::Interrupted, "a directory was moved meanwhile"));
            }
        }
    }
    Ok(())
}

/// Device and number: a file, whatever its names are.
fn inode(file: &OwnedFd) -> Result<(u64, u64), Errno> {
    fstat(file).map(|found| (found.st_dev, found.st_ino))
}

/// Looks at what is in a directory, and names the directories among it.
fn look(
    directory: &OwnedFd,
    each: &mut impl FnMut(&OwnedFd, &CStr, &Stat) -> io::Result<()>,
) -> io::Result<Vec<CString>> {
    let mut directories = Vec::new();
    for entry in entries(directory)? {
        let name = entry?.file_name().to_owned();
        let found = match statat(directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => continue,
            found => found?,
        };
        each(directory, &name, &found)?;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            directories.push(name);
        }
    }
    Ok(directories)
}

fn open(above: impl AsFd, path: impl Arg) -> Result<OwnedFd, Errno> {
    openat(above, path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Removes what is in a directory, and moves up what is in its directories. Whether there was anything.
fn clear(top: &OwnedFd, moved: &mut u64) -> Result<bool, Errno> {
    let mut found = false;
    for entry in entries(top)? {
        let entry = entry?;
        found = true;
        if unlink(top, entry.file_name())? {
            continue;
        }
        let inner = open(top, entry.file_name())?;
        for entry in entries(&inner)? {
            let entry = entry?;
            while !unlink(&inner, entry.file_name())? {
                *moved += 1;
                let name = format!(".removed-{moved}");
                match renameat_with(&inner, entry.file_name(), top, name, RenameFlags::NOREPLACE) {
                    Err(Errno::EXIST) => {}
                    Err(error) => return Err(error),
                    Ok(()) => break,
                }
            }
        }
    }
    Ok(found)
}

fn entries(directory: &OwnedFd) -> Result<impl Iterator<Item = Result<rustix::fs::DirEntry, Errno>>, Errno> {
    let own = |name: &CStr| name == c"." || name == c"..";
    Ok(Dir::read_from(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(|entry| own(entry.file_name()))))
}

/// Removes a file or an empty directory. `false`: there is something in it.
fn unlink(directory: &OwnedFd, name: &CStr) -> Result<bool, Errno> {
    let removed = match unlinkat(directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => unlinkat(directory, name, AtFlags::REMOVEDIR),
        result => result,
    };
    match removed {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::NOTEMPTY | Errno::EXIST) => Ok(false),
        Err(error) => Err(error),
    }
}
