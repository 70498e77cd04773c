//! Directories of a read-only release whose content is in the state directory: `program.state_directories`.
//!
//! A trial run and the real start share one sandbox, but have different state directories, so a mount cannot do this.
//! The build replaces each directory with a symlink into the scratch directory [`LINKS`]. Before each start, the
//! supervisor puts a second symlink there, which points into the state directory.

use super::scratch::copy_entries;
use crate::config::document::text::ServedDirectory;
use crate::config::recipe::{Artifact, Recipe};
use durable_files::ignore_not_found;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The scratch directory with the supervisor's symlinks. They are named by their index in the recipe.
pub(super) const LINKS: &str = ".idunn-state-links";

/// The directory with the content that the build left in each directory, under the same index.
const INITIAL_CONTENT: &str = ".idunn-state-initial";

/// The entry of the state directory in which a new directory is filled.
const STAGING: &str = ".idunn-new-directory";

/// Replaces the directories in a build's `tree` with symlinks, if `artifact` holds the program's files.
pub(crate) fn replace_with_links(recipe: &Recipe, artifact: &Artifact, tree: &Path) -> io::Result<()> {
    let Some(program) = &recipe.program else { return Ok(()) };
    if program.state_directories.is_empty() || recipe.content_directory() != Path::new(artifact.destination.as_str()) {
        return Ok(());
    }
    let app = create_directories(tree, artifact.source.as_str())?;
    let initial_content = app.join(INITIAL_CONTENT);
    fs::create_dir(&initial_content)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot create {INITIAL_CONTENT}: {error}")))?;
    for (index, directory) in program.state_directories.iter().enumerate() {
        let path = create_directories(&app, directory.as_str())?;
        fs::rename(&path, initial_content.join(index.to_string()))?;
        let to_app = "../".repeat(directory.as_str().matches('/').count());
        symlink(format!("{to_app}{LINKS}/{index}"), &path)?;
    }
    Ok(())
}

/// Creates a path below `root`. Symlinks are refused, because the daemon would follow them with its privileges.
fn create_directories(root: &Path, relative_path: &str) -> io::Result<PathBuf> {
    let mut path = root.to_owned();
    for name in relative_path.split('/') {
        path.push(name);
        match ignore_not_found(fs::symlink_metadata(&path))? {
            None => fs::create_dir(&path)?,
            Some(metadata) if metadata.is_dir() => {}
            Some(_) => {
                return Err(io::Error::other(format!(
                    "{name:?} is a file or a symlink: name only directories in `program.state_directories`"
                )));
            }
        }
    }
    Ok(path)
}

/// Points the directories below `app` to those in `state`, and creates the missing ones. Runs in the sandbox.
pub(super) fn attach(app: &Path, directories: &[ServedDirectory], state: &Path) -> io::Result<()> {
    for (index, directory) in directories.iter().enumerate() {
        let destination = state.join(directory.as_str());
        let attached = create_if_missing(&destination, &initial_content(app, index), state)
            .and_then(|()| link(app, index, &destination));
        attached.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot put {directory} into the state directory: {error}"))
        })?;
    }
    Ok(())
}

/// Like [`attach`], for a command without the program. If the state is read-only, as for a database dump, a missing
/// directory shows the release's content.
pub(super) fn attach_for_command(app: &Path, directories: &[ServedDirectory], state: &Path) -> io::Result<()> {
    if directories.is_empty() || !statvfs(state)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return attach(app, directories, state);
    }
    for (index, directory) in directories.iter().enumerate() {
        let destination = state.join(directory.as_str());
        link(app, index, &if destination.exists() { destination } else { initial_content(app, index) })?;
    }
    Ok(())
}

fn initial_content(app: &Path, index: usize) -> PathBuf {
    app.join(INITIAL_CONTENT).join(index.to_string())
}

fn create_if_missing(destination: &Path, initial_content: &Path, state: &Path) -> io::Result<()> {
    if ignore_not_found(fs::symlink_metadata(destination))?.is_some() {
        return Ok(());
    }
    // The directory is filled only once, so it must not appear before it is complete.
    let staging = state.join(STAGING);
    crate::release::remove(&staging)?;
    fs::create_dir(&staging)?;
    // A release lacks this directory if it was copied without its empty directories.
    if initial_content.is_dir() {
        copy_entries(initial_content, &staging)?;
        sync_files(&staging)?;
    }
    fs::create_dir_all(destination.parent().unwrap_or(state))?;
    fs::rename(&staging, destination)?;
    durable_files::sync_parent(destination)
}

fn link(app: &Path, index: usize, destination: &Path) -> io::Result<()> {
    let link = app.join(LINKS).join(index.to_string());
    crate::release::remove(&link)?;
    symlink(destination, &link)
}

/// The depth of a release is limited, and so is this recursion.
fn sync_files(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        if file_type.is_dir() {
            sync_files(&entry.path())?;
        } else if file_type.is_file() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(directory)?.sync_all()
}
