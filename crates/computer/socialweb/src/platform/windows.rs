//! Windows.

use crate::paths::BaseDirectory;
use etcetera::base_strategy::{BaseStrategy, Windows};
use std::env;
use std::fs::{File, Metadata};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use winapi_util::{HandleRef, console};

pub(crate) const HOME_VARIABLE: &str = "USERPROFILE";
pub(crate) const TEMP_VARIABLE: &str = "TMP";
pub(crate) const END_OF_INPUT_KEYS: &str = "Ctrl-Z and Enter";
pub(crate) const ENABLE_VIRTUAL_TERMINAL_PROCESSING: u32 = 0x4;

/// Returns the value of the XDG variable, or else the directory of local application data. A roaming profile would copy
/// tokens and keys to other hosts.
pub(crate) fn base_directory(kind: BaseDirectory) -> Option<PathBuf> {
    let variable = match kind {
        BaseDirectory::Cache => "XDG_CACHE_HOME",
        BaseDirectory::Config => "XDG_CONFIG_HOME",
        BaseDirectory::State => "XDG_STATE_HOME",
    };
    match env::var_os(variable).map(PathBuf::from) {
        Some(directory) if directory.is_absolute() => Some(directory),
        // This is %LOCALAPPDATA%, whereas `config_dir` is in the roaming profile.
        _ => Some(Windows::new().ok()?.cache_dir()),
    }
}

/// Windows cannot lock a directory, so this locks a file that is named after it in the user's temporary directory.
pub(crate) fn lock_directory(directory: &Path) -> io::Result<File> {
    // Some virtual drives cannot canonicalize paths.
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let key = atproto::sha256_base64url(directory.as_os_str().as_encoded_bytes());
    let path = env::temp_dir().join(format!("socialweb-{key}.lock"));
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.lock()?;
    Ok(file)
}

/// A file inherits the access control list of its directory, even if an administrator has written it.
pub(crate) fn restore_owner(_path: &Path, _original: &Metadata) {}

/// Turns on escape sequences if standard error is a console, and returns whether they work.
pub(crate) fn stderr_supports_ansi() -> bool {
    match console::mode(HandleRef::stderr()) {
        Ok(mode) => console::set_mode(HandleRef::stderr(), mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING).is_ok(),
        // The terminal of Git Bash can be a pipe.
        Err(_) => io::stderr().is_terminal(),
    }
}
