//! Where a migration writes: a hidden directory within the new state root, whose entries move up when all is there.
//!
//! So a candidate that looks into its state too early finds nothing, and neither half a file nor one that is replaced.
//! Whoever is of the state's group may change names here at any time, so no name is followed.

use super::Mark;
use super::mark::MARK;
use idunn_runtime::{Digest, Name};
use rustix::fs::{
    Access, AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, RenameFlags, Uid, accessat, fchmod, fchown, fstat, fsync,
    mkdirat, openat, renameat, renameat_with, syncfs, unlinkat,
};
use rustix::io::Errno;
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// Begins the name of everything that is a migration's.
const OURS: &str = ".idunn-";

/// What a file system has of its own.
const OF_THE_DISK: &CStr = c"lost+found";

/// What follows the name when nothing is missing any more.
const WHOLE: &str = "-whole";

/// The place that one migration fills.
#[derive(Clone, Debug)]
pub struct Place {
    root: PathBuf,
    name: String,
}

impl Place {
    /// The place of a migration in a state root.
    #[must_use]
    pub fn of(root: &Path, migration: &Digest) -> Self {
        Self { root: root.to_owned(), name: format!("{OURS}{}", &migration.hex()[..16]) }
    }

    /// The directory that the migration's program is given.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// Finds out whether a state root can be filled, before anybody has to stop writing for it.
    ///
    /// # Errors
    /// When it cannot be, with what helps.
    pub fn check(root: &Path) -> io::Result<()> {
        let (place, open) = (root.display(), open(CWD, root)?);
        if !is_free(&open, root)? {
            return Err(io::Error::other(format!(
                "there is state already in {place}: move that away, or name another `workload.state_root`"
            )));
        }
        let writable = accessat(&open, c".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
        writable.map_err(|error| io::Error::new(error.kind(), format!("{place} cannot be written: {error}")))
    }

    /// Removes from a state root what earlier migrations made, if no service has written there since. Only before there is a
    /// candidate, which might have opened it.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn clear(root: &Path) -> io::Result<()> {
        let open = open(CWD, root)?;
        if !is_free(&open, root)? {
            return Ok(());
        }
        // The mark goes last: without it, the rest would be anybody's.
        let (marks, others): (Vec<_>, Vec<_>) = names(&open)?.into_iter().partition(|name| **name == *MARK);
        let others = others.iter().filter(|name| ***name != *OF_THE_DISK);
        others.chain(&marks).try_for_each(|name| discard(&open, name))
    }

    /// Makes the directory, empty and as the state root is. Whether nothing was there: state is never mixed.
    ///
    /// # Errors
    /// When the state root cannot be read or written.
    pub fn make(&self) -> io::Result<bool> {
        let root = open(CWD, &self.root)?;
        if Mark::read(&self.root)?.is_some() || !is_free(&root, &self.root)? {
            return Ok(false);
        }
        for name in names(&root)?.iter().filter(|name| ***name != *OF_THE_DISK) {
            discard(&root, name)?;
        }
        mkdirat(&root, &self.name, Mode::RWXU)?;
        let (place, like) = (open(&root, &self.name)?, fstat(&root)?);
        fchown(&place, Some(Uid::from_raw(like.st_uid)), Some(Gid::from_raw(like.st_gid)))?;
        // Last, because a new owner takes away that what is made there belongs to the group.
        fchmod(&place, Mode::from_raw_mode(like.st_mode & 0o7777))?;
        Ok(true)
    }

    /// Whether all was there, and only had to move.
    ///
    /// # Errors
    /// When the state root cannot be read.
    pub fn is_whole(&self) -> io::Result<bool> {
        match open(open(CWD, &self.root)?, self.whole()) {
            Err(Errno::NOENT) => Ok(false),
            result => Ok(result.map(|_| true)?),
        }
    }

    /// Moves what the migration made, state of this generation, to where the service expects it, for good. What was
    /// interrupted is finished. Whether nothing was in the way.
    ///
    /// # Errors
    /// When something cannot be moved.
    pub fn settle(&self, generation: &Name) -> io::Result<bool> {
        let (root, whole) = (open(CWD, &self.root)?, self.whole());
        let made = Mark { generation: generation.clone(), untouched: true };
        if !self.is_whole()? {
            if matches!(open(&root, &self.name), Err(Errno::NOENT)) && Mark::read(&self.root)?.as_ref() == Some(&made) {
                // It was done, and nobody was told.
                return Ok(true);
            }
            share(&self.path(), fstat(&root)?.st_gid)?;
            // After a power cut, what is called whole is.
            syncfs(&root)?;
            renameat(&root, &self.name, &root, &whole)?;
            fsync(&root)?;
        }
        made.replace(&root)?;
        let place = open(&root, &whole)?;
        for name in names(&place)? {
            if name.to_bytes().starts_with(OURS.as_bytes()) {
                // Of the state before, which was copied whole.
                discard(&place, &name)?;
                continue;
            }
            match renameat_with(&place, &name, &root, &name, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) => return Ok(false),
                result => result?,
            }
        }
        fsync(&root)?;
        unlinkat(&root, &whole, AtFlags::REMOVEDIR)?;
        Ok(true)
    }

    /// Removes what a migration left that did not come to its end.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub fn remove(&self) -> io::Result<()> {
        [self.path(), self.root.join(self.whole())].iter().try_for_each(|path| match os_linux::tree::remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        })
    }

    fn whole(&self) -> String {
        format!("{}{WHOLE}", self.name)
    }
}

/// Whether a state root has nothing that a service may have written.
fn is_free(root: &OwnedFd, path: &Path) -> io::Result<bool> {
    if let Some(mark) = Mark::read(path)? {
        return Ok(mark.untouched);
    }
    let free = |name: &CString| **name == *OF_THE_DISK || name.to_bytes().starts_with(OURS.as_bytes());
    Ok(names(root)?.iter().all(free))
}

fn discard(directory: &OwnedFd, name: &CStr) -> io::Result<()> {
    match unlinkat(directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => os_linux::tree::remove_at(directory, name),
        result => Ok(result?),
    }
}

/// Lets the group have what a program made for itself alone, as many do: the next process of the service is another user.
fn share(place: &Path, group: u32) -> io::Result<()> {
    if !crate::command::is_root() {
        return Ok(());
    }
    // A file with names elsewhere is not the program's own.
    let mut names = HashMap::new();
    os_linux::tree::visit(place, |_, _, found| {
        *names.entry((found.st_dev, found.st_ino)).or_insert(0) += found.st_nlink.min(1);
        Ok(())
    })?;
    os_linux::tree::visit(place, |directory, name, found| {
        let wanted = match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => 0o2070,
            FileType::RegularFile if names[&(found.st_dev, found.st_ino)] == found.st_nlink => 0o060,
            _ => return Ok(()),
        };
        if found.st_mode & wanted == wanted && found.st_gid == group {
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = openat(directory, name, flags, Mode::empty())?;
        // By its descriptor, and only if it still is what was looked at.
        let now = fstat(&file)?;
        if (now.st_dev, now.st_ino, now.st_nlink) == (found.st_dev, found.st_ino, found.st_nlink) {
            fchown(&file, None, Some(Gid::from_raw(group)))?;
            fchmod(&file, Mode::from_raw_mode(found.st_mode & 0o777 | wanted))?;
        }
        Ok(())
    })
}

fn open(above: impl std::os::fd::AsFd, path: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    openat(above, path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn names(directory: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.to_bytes(), b"." | b"..") {
            names.push(name);
        }
    }
    Ok(names)
}
