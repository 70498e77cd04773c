//! Moves the imported images to a directory that several hosts share.
//!
//! The local directory becomes a symbolic link. The command line, backups and earlier releases therefore find the
//! images at the same path.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};

use durable_files::{ignore_not_found, parent_directory};
use oci::{Error, IoContext};

use super::{Imported, Index, WRITE_CONTEXT, files};

impl Imported {
    /// Adds the local images to those in `shared`, and links to it. A name that `shared` already has keeps its image.
    pub(crate) fn share(&self, shared: &Path) -> Result<(), Error> {
        let retired = self.directory.with_extension("old");
        files::create_directory(shared).context(WRITE_CONTEXT)?;
        if !self.directory.is_symlink() {
            let _lock = self.lock()?;
            self.copy_to(&Self { directory: shared.to_owned() })?;
            let replace = || {
                let target = link_target(parent_directory(&self.directory), shared)?;
                ignore_not_found(fs::remove_dir_all(&retired))?;
                fs::rename(&self.directory, &retired)?;
                symlink(target, &self.directory)?;
                durable_files::sync_parent(&self.directory)
            };
            replace().context(WRITE_CONTEXT)?;
        }
        // A running VM keeps its file open.
        ignore_not_found(fs::remove_dir_all(&retired)).map(drop).context(WRITE_CONTEXT)
    }

    fn copy_to(&self, shared: &Self) -> Result<(), Error> {
        let Index { images, temporary, .. } = self.read_index()?;
        if images.is_empty() {
            return Ok(());
        }
        let _lock = lock_across_hosts(&shared.directory).context(WRITE_CONTEXT)?;
        let mut index = shared.read_index()?;
        for (name, image) in images {
            let (source, target) = (self.rootfs_path(&image.rootfs), shared.rootfs_path(&image.rootfs));
            if index.images.contains_key(&name) || !source.exists() {
                continue;
            }
            if !target.exists() {
                copy_file(&source, &target).context(WRITE_CONTEXT)?;
            }
            if temporary.contains(&name) {
                index.temporary.insert(name.clone());
            }
            index.images.insert(name, image);
        }
        shared.write_index(index)
    }
}

/// Opens the file beside a shared directory that its writers lock. NFS does not pass the lock of a directory to its
/// server, and grants an exclusive lock only on a file that is open for writing.
pub(super) fn open_lock_file(shared: &Path) -> io::Result<files::LockedFile> {
    let mut path = shared.canonicalize()?.into_os_string();
    path.push(".lock");
    File::options().write(true).create(true).truncate(false).open(path).map(files::LockedFile)
}

pub(super) fn lock_across_hosts(shared: &Path) -> io::Result<files::LockedFile> {
    let file = open_lock_file(shared)?;
    file.lock()?;
    Ok(file)
}

fn copy_file(source: &Path, target: &Path) -> io::Result<()> {
    let copy = files::create_temporary(target)?;
    io::copy(&mut File::open(source)?, &mut copy.file())?;
    files::commit(copy).map(drop)
}

/// Returns the target of a link in the directory `from` that leads to `to`. It is relative, so that the state directory
/// can be moved, unless `from` is itself behind a link.
fn link_target(from: &Path, to: &Path) -> io::Result<PathBuf> {
    let common = std::iter::zip(from.components(), to.components()).take_while(|(left, right)| left == right).count();
    let upward = from.components().skip(common).map(|_| Component::ParentDir);
    let relative: PathBuf = upward.chain(to.components().skip(common)).collect();
    let leads_there = from.join(&relative).canonicalize().ok() == Some(to.canonicalize()?);
    if leads_there { Ok(relative) } else { std::path::absolute(to) }
}
