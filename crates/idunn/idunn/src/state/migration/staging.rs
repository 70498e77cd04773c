//! The temporary directory into which a data migration writes its output.
//!
//! It is a hidden subdirectory of the service's new data directory (the *state root*). On success, its entries move up
//! into the state root, so the new process never sees partial output. A marker file then records the data's format
//! version (its *generation*), with the flag `untouched` until a service is allowed to write there.
//!
//! The service's group can rename entries at any time, so symlinks are never followed.

use super::GenerationMarker;
use super::marker::MARKER_FILE;
use crate::state::mirror::{entry_names, remove_entry};
use idunn_runtime::{Digest, Name};
use rustix::fs::{
    Access, AtFlags, CWD, FileType, Gid, Mode, OFlags, RenameFlags, Uid, accessat, fchmod, fchown, fstat, fsync,
    mkdirat, openat, renameat, renameat_with, syncfs, unlinkat,
};
use rustix::io::Errno;
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// The prefix of Idunn's own entries in a state root.
const RESERVED_PREFIX: &str = ".idunn-";

const LOST_AND_FOUND: &CStr = c"lost+found";

/// Appended to the directory's name once the output is complete.
const COMPLETE_SUFFIX: &str = "-whole";

/// The output directory of one migration.
#[derive(Clone, Debug)]
pub(crate) struct StagingDir {
    root: PathBuf,
    name: String,
}

impl StagingDir {
    /// Returns the staging directory of a migration, without creating it.
    pub(crate) fn of(root: &Path, migration: &Digest) -> Self {
        Self { root: root.to_owned(), name: format!("{RESERVED_PREFIX}{}", &migration.hex()[..16]) }
    }

    /// Returns the path to pass to the migration program.
    pub(crate) fn path(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// Checks that a state root can receive a migration. Called before writes are paused.
    ///
    /// # Errors
    /// Fails if it already contains state or is not writable.
    pub(crate) fn check(root: &Path) -> io::Result<()> {
        let (path, root_fd) = (root.display(), open_directory(CWD, root)?);
        if !is_unused(&root_fd, root)? {
            return Err(io::Error::other(format!(
                "{path} already contains state: move it away, or set another `workload.state_root`"
            )));
        }
        let writable = accessat(&root_fd, c".", Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS);
        writable.map_err(|error| io::Error::new(error.kind(), format!("{path} cannot be written: {error}")))
    }

    /// Removes the output of earlier migrations, unless a service has written to it. Must be called before the
    /// new process starts, because it might open those files.
    pub(crate) fn clear(root: &Path) -> io::Result<()> {
        let root_fd = open_directory(CWD, root)?;
        if !is_unused(&root_fd, root)? {
            return Ok(());
        }
        // Remove the marker last. Without it, the remaining files would look like real state.
        let (markers, others): (Vec<_>, Vec<_>) =
            entry_names(&root_fd)?.into_iter().partition(|name| name.as_c_str() == MARKER_FILE);
        let others = others.iter().filter(|name| name.as_c_str() != LOST_AND_FOUND);
        others.chain(&markers).try_for_each(|name| remove_entry(&root_fd, name))
    }

    /// Creates an empty staging directory with the owner and mode of the state root. Returns false if the root already
    /// contains state.
    pub(crate) fn create(&self) -> io::Result<bool> {
        let root = open_directory(CWD, &self.root)?;
        if GenerationMarker::read(&self.root)?.is_some() || !is_unused(&root, &self.root)? {
            return Ok(false);
        }
        for name in entry_names(&root)?.iter().filter(|name| name.as_c_str() != LOST_AND_FOUND) {
            remove_entry(&root, name)?;
        }
        mkdirat(&root, &self.name, Mode::RWXU)?;
        let (staging, root_stat) = (open_directory(&root, &self.name)?, fstat(&root)?);
        fchown(&staging, Some(Uid::from_raw(root_stat.st_uid)), Some(Gid::from_raw(root_stat.st_gid)))?;
        // Set the mode last, because `chown` can clear the setgid bit.
        fchmod(&staging, Mode::from_raw_mode(root_stat.st_mode & 0o7777))?;
        Ok(true)
    }

    /// Whether the output is complete and only has to be moved.
    pub(crate) fn is_complete(&self) -> io::Result<bool> {
        match open_directory(open_directory(CWD, &self.root)?, self.complete_name()) {
            Err(Errno::NOENT) => Ok(false),
            result => Ok(result.map(|_| true)?),
        }
    }

    /// Durably moves the output into the state root and records its generation. Resumes an interrupted call. Returns
    /// false if an entry of the same name already exists.
    pub(crate) fn commit(&self, generation: &Name) -> io::Result<bool> {
        let (root, complete_name) = (open_directory(CWD, &self.root)?, self.complete_name());
        let marker = GenerationMarker { generation: generation.clone(), untouched: true };
        if !self.is_complete()? {
            if matches!(open_directory(&root, &self.name), Err(Errno::NOENT))
                && GenerationMarker::read(&self.root)?.as_ref() == Some(&marker)
            {
                // An earlier call finished, but its result was not recorded.
                return Ok(true);
            }
            grant_group_access(&self.path(), fstat(&root)?.st_gid)?;
            // Sync before the rename, so that a directory marked complete is complete after a power failure.
            syncfs(&root)?;
            renameat(&root, &self.name, &root, &complete_name)?;
            fsync(&root)?;
        }
        marker.replace(&root)?;
        let staging = open_directory(&root, &complete_name)?;
        for name in entry_names(&staging)? {
            if name.to_bytes().starts_with(RESERVED_PREFIX.as_bytes()) {
                // The migration copied this entry from the old state root.
                remove_entry(&staging, &name)?;
                continue;
            }
            match renameat_with(&staging, &name, &root, &name, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) => return Ok(false),
                result => result?,
            }
        }
        fsync(&root)?;
        unlinkat(&root, &complete_name, AtFlags::REMOVEDIR)?;
        Ok(true)
    }

    /// Removes the output of an unfinished migration.
    pub(crate) fn remove(&self) -> io::Result<()> {
        [self.path(), self.root.join(self.complete_name())].iter().try_for_each(|path| {
            match os_linux::tree::remove(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            }
        })
    }

    fn complete_name(&self) -> String {
        format!("{}{COMPLETE_SUFFIX}", self.name)
    }
}

/// Whether a state root contains nothing that a service may have written.
fn is_unused(root: &OwnedFd, path: &Path) -> io::Result<bool> {
    if let Some(marker) = GenerationMarker::read(path)? {
        return Ok(marker.untouched);
    }
    let is_ignorable =
        |name: &CString| name.as_c_str() == LOST_AND_FOUND || name.to_bytes().starts_with(RESERVED_PREFIX.as_bytes());
    Ok(entry_names(root)?.iter().all(is_ignorable))
}

/// Gives the state group access to the output. Many programs create private files, but the service runs as another
/// user.
fn grant_group_access(staging: &Path, gid: u32) -> io::Result<()> {
    if !crate::system::command::is_root() {
        return Ok(());
    }
    // Count hard links, to skip files that are also linked from outside the output.
    let mut link_counts = HashMap::new();
    os_linux::tree::visit(staging, |_, _, listed| {
        *link_counts.entry((listed.st_dev, listed.st_ino)).or_insert(0) += listed.st_nlink.min(1);
        Ok(())
    })?;
    os_linux::tree::visit(staging, |directory, name, listed| {
        let required_bits = match FileType::from_raw_mode(listed.st_mode) {
            FileType::Directory => 0o2070,
            FileType::RegularFile if link_counts[&(listed.st_dev, listed.st_ino)] == listed.st_nlink => 0o060,
            _ => return Ok(()),
        };
        if listed.st_mode & required_bits == required_bits && listed.st_gid == gid {
            return Ok(());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = openat(directory, name, flags, Mode::empty())?;
        // The entry may have been replaced since it was listed, so check and change it through the descriptor.
        let opened = fstat(&file)?;
        if (opened.st_dev, opened.st_ino, opened.st_nlink) == (listed.st_dev, listed.st_ino, listed.st_nlink) {
            fchown(&file, None, Some(Gid::from_raw(gid)))?;
            fchmod(&file, Mode::from_raw_mode(listed.st_mode & 0o777 | required_bits))?;
        }
        Ok(())
    })
}

fn open_directory(parent: impl std::os::fd::AsFd, path: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    openat(parent, path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}
