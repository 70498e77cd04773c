//! Linux and macOS.

use crate::paths::BaseDirectory;
use etcetera::base_strategy::{BaseStrategy, Xdg};
use std::fs::{File, Metadata};
use std::io::{self, IsTerminal};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

pub(crate) const HOME_VARIABLE: &str = "HOME";
pub(crate) const TEMP_VARIABLE: &str = "TMPDIR";
pub(crate) const END_OF_INPUT_KEYS: &str = "Ctrl-D";

/// Returns an XDG base directory, also on macOS.
pub(crate) fn base_directory(kind: BaseDirectory) -> Option<PathBuf> {
    let xdg = Xdg::new().ok()?;
    match kind {
        BaseDirectory::Cache => Some(xdg.cache_dir()),
        BaseDirectory::Config => Some(xdg.config_dir()),
        BaseDirectory::State => xdg.state_dir(),
    }
}

/// Waits for an exclusive lock on a directory. Closing the file releases it.
pub(crate) fn lock_directory(directory: &Path) -> io::Result<File> {
    let file = File::open(directory)?;
    file.lock()?;
    Ok(file)
}

/// Gives a replaced file its original owner, who must be able to read it after a command under sudo.
pub(crate) fn restore_owner(path: &Path, original: &Metadata) {
    // Only root can change the owner.
    let _ = lchown(path, Some(original.uid()), Some(original.gid()));
}

/// Whether standard error is a terminal that interprets escape sequences.
pub(crate) fn stderr_supports_ansi() -> bool {
    io::stderr().is_terminal()
}
