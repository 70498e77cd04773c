//! Scratch directories: directories of a read-only release that each instance can write in a private copy.
//!
//! The build creates the mount points. The workload driver mounts each directory at [`original`] and covers it with a
//! tmpfs. The supervisor then copies the files, so that they belong to the instance's user and count toward its memory.

use super::Launch;
use crate::config::document::text::ServedDirectory;
use crate::config::recipe::Recipe;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// The options of each tmpfs. The mode admits any user, because systemd selects the user only when it starts the unit.
pub(super) const MOUNT_OPTIONS: &str = "mode=0777,size=256m";

/// Returns the path in the sandbox that shows the release's content of the scratch directory with this index.
pub(super) fn original(index: usize) -> PathBuf {
    PathBuf::from(format!("/tmp/.idunn-original-{index}"))
}

/// Returns the absolute paths of the scratch directories. The working directory of a launch is its release.
pub(crate) fn directories(recipe: &Recipe, launch: &Launch) -> Vec<PathBuf> {
    relative_paths(recipe).iter().map(|path| launch.working_directory.join(path)).collect()
}

fn relative_paths(recipe: &Recipe) -> Vec<PathBuf> {
    let Some(program) = &recipe.program else { return Vec::new() };
    let mut directories: Vec<&str> = program.scratch_directories.iter().map(ServedDirectory::as_str).collect();
    if !program.state_directories.is_empty() {
        directories.push(super::state_directories::LINKS);
    }
    directories.into_iter().map(|directory| recipe.content_directory().join(directory)).collect()
}

/// Creates the scratch directories that a build's output lacks. Empty directories change no digest.
///
/// Symlinks are refused, because the driver would follow them with the daemon's privileges.
pub(crate) fn create_mount_points(recipe: &Recipe, release: &Path) -> io::Result<()> {
    for directory in relative_paths(recipe) {
        // The path also becomes part of a systemd unit, in which spaces and colons are separators.
        if recipe.content_directory().to_string_lossy().parse::<ServedDirectory>().is_err() {
            return Err(io::Error::other(
                "`program.scratch_directories` and `program.state_directories` require an artifact with the whole \
                 source directory, whose `destination` has only letters, digits and `-_.`",
            ));
        }
        let mut path = release.to_owned();
        for name in &directory {
            path.push(name);
            match durable_files::ignore_not_found(fs::symlink_metadata(&path))? {
                None => fs::create_dir(&path)?,
                Some(metadata) if metadata.is_dir() => {}
                Some(_) => {
                    return Err(io::Error::other(format!(
                        "{name:?} is a file or a symlink: name only directories in `program.scratch_directories`"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// Replaces the content of the scratch directories below `app` with that of the release. Runs in the sandbox.
pub(super) fn reset(app: &Path, directories: &[ServedDirectory]) -> io::Result<()> {
    for (index, directory) in directories.iter().enumerate() {
        let path = app.join(directory.as_str());
        remove_entries(&path).and_then(|()| copy_entries(&original(index), &path)).map_err(|error| {
            let message =
                format!("cannot fill the scratch directory {directory}, which holds at most 256 MiB: {error}");
            io::Error::new(error.kind(), message)
        })?;
    }
    Ok(())
}

fn remove_entries(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        crate::release::remove(&entry?.path())?;
    }
    Ok(())
}

/// The depth of a release is limited, and so is this recursion.
pub(super) fn copy_entries(source: &Path, destination: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let copy = destination.join(entry.file_name());
        if metadata.is_dir() {
            fs::create_dir(&copy)?;
            copy_entries(&entry.path(), &copy)?;
        } else if metadata.is_symlink() {
            symlink(fs::read_link(entry.path())?, &copy)?;
        } else {
            let writable_mode = metadata.permissions().mode() | 0o200;
            let mut file = File::options().write(true).create_new(true).mode(writable_mode).open(&copy)?;
            io::copy(&mut File::open(entry.path())?, &mut file)?;
            // Caches compute the age of an entry from this time.
            file.set_modified(metadata.modified()?)?;
        }
    }
    Ok(())
}
