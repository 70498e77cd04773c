//! Walks and removes untrusted directory trees of any depth, without recursion.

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

/// Removes a directory tree. Unlike [`std::fs::remove_dir_all`], it uses a constant amount of stack and descriptors, so
/// a deep tree cannot crash the process. It moves nested directories to the top first.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_at(CWD, path)
}

/// Like [`remove`], but relative to an open directory, which prevents symlink races.
pub fn remove_at(parent: impl AsFd, path: impl Arg + Copy) -> io::Result<()> {
    let root = open_directory(&parent, path)?;
    let mut moved_count = 0;
    while remove_one_level(&root, &mut moved_count)? {}
    Ok(unlinkat(parent, path, AtFlags::REMOVEDIR)?)
}

/// Returns the disk usage of a tree in bytes, counting hard links once. Concurrent changes may be missed.
pub fn size(path: &Path) -> io::Result<u64> {
    let (mut bytes, mut seen_inodes) = (0, HashSet::new());
    visit(path, |_, _, stat| {
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        if is_directory || stat.st_nlink == 1 || seen_inodes.insert((stat.st_dev, stat.st_ino)) {
            // st_blocks is always in units of 512 bytes.
            bytes += u64::try_from(stat.st_blocks).unwrap_or_default() * 512;
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Calls `visitor` with the parent directory, name and metadata of every entry in a tree. The number of open
/// descriptors does not grow with depth.
///
/// # Errors
/// When `visitor` fails, the directory does not exist, or a directory is moved during the walk.
pub fn visit(path: &Path, mut visitor: impl FnMut(&OwnedFd, &CStr, &Stat) -> io::Result<()>) -> io::Result<()> {
    let mut current = open_directory(CWD, path)?;
    // Each ancestor with its unvisited subdirectories.
    let mut stack = vec![(file_id(&current)?, visit_entries(&current, &mut visitor)?)];
    while let Some((_, names)) = stack.last_mut() {
        if let Some(name) = names.pop() {
            match open_directory(&current, &*name) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                subdirectory => {
                    current = subdirectory?;
                    stack.push((file_id(&current)?, visit_entries(&current, &mut visitor)?));
                }
            }
            continue;
        }
        stack.pop();
        if let Some((parent, _)) = stack.last() {
            current = open_directory(&current, c"..")?;
            if file_id(&current)? != *parent {
                return Err(io::Error::new(io::ErrorKind::Interrupted, "a directory was moved during the walk"));
            }
        }
    }
    Ok(())
}

/// Returns the device and inode number of a file.
fn file_id(file: &OwnedFd) -> Result<(u64, u64), Errno> {
    fstat(file).map(|stat| (stat.st_dev, stat.st_ino))
}

/// Visits the entries of one directory and returns the names of its subdirectories.
fn visit_entries(
    directory: &OwnedFd,
    visitor: &mut impl FnMut(&OwnedFd, &CStr, &Stat) -> io::Result<()>,
) -> io::Result<Vec<CString>> {
    let mut directories = Vec::new();
    for entry in entries(directory)? {
        let name = entry?.file_name().to_owned();
        let stat = match statat(directory, &name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => continue,
            stat => stat?,
        };
        visitor(directory, &name, &stat)?;
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            directories.push(name);
        }
    }
    Ok(directories)
}

fn open_directory(parent: impl AsFd, path: impl Arg) -> Result<OwnedFd, Errno> {
    openat(parent, path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Removes the entries of `root` and moves deeper directories up into it. Returns whether it had any entries.
fn remove_one_level(root: &OwnedFd, moved_count: &mut u64) -> Result<bool, Errno> {
    let mut had_entries = false;
    for entry in entries(root)? {
        let entry = entry?;
        had_entries = true;
        if try_unlink(root, entry.file_name())? {
            continue;
        }
        let subdirectory = open_directory(root, entry.file_name())?;
        for entry in entries(&subdirectory)? {
            let entry = entry?;
            while !try_unlink(&subdirectory, entry.file_name())? {
                *moved_count += 1;
                let name = format!(".removed-{moved_count}");
                match renameat_with(&subdirectory, entry.file_name(), root, name, RenameFlags::NOREPLACE) {
                    Err(Errno::EXIST) => {}
                    Err(error) => return Err(error),
                    Ok(()) => break,
                }
            }
        }
    }
    Ok(had_entries)
}

fn entries(directory: &OwnedFd) -> Result<impl Iterator<Item = Result<rustix::fs::DirEntry, Errno>>, Errno> {
    let is_dot = |name: &CStr| name == c"." || name == c"..";
    Ok(Dir::read_from(directory)?.filter(move |entry| !entry.as_ref().is_ok_and(|entry| is_dot(entry.file_name()))))
}

/// Removes a file or an empty directory. Returns false if the directory is not empty.
fn try_unlink(directory: &OwnedFd, name: &CStr) -> Result<bool, Errno> {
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
