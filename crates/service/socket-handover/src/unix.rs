//! A Unix socket that only the server's user can open, and that stays open while the server restarts.

use crate::{BACKLOG, notify, remove_from_store};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

const NAME_PREFIX: &str = "unix-";

/// Returns the inherited socket of the file `name` in `directory`. Without one, replaces that file with a new socket of
/// mode 0600, and gives it to the service manager.
///
/// The caller must hold a lock that keeps other servers out of the directory, and call this once.
///
/// # Errors
/// When the file cannot be created.
///
/// # Panics
/// Outside a tokio runtime.
pub fn bind_private(directory: &Path, name: &str) -> io::Result<tokio::net::UnixListener> {
    let directory = File::open(directory)?;
    // The address of a socket has at most 107 bytes, and the directory's own path may be longer.
    let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()));
    let listener = match inherited(&path) {
        Some(listener) => listener,
        None => {
            let listener = replace(&path)?;
            notify(&format!("FDSTORE=1\nFDNAME={}", descriptor_name(&path)?), Some(listener.as_fd()));
            listener
        }
    };
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}

/// The name identifies the file, because a socket whose file has been deleted or replaced gets no connections.
fn descriptor_name(path: &Path) -> io::Result<String> {
    let file = fs::symlink_metadata(path)?;
    Ok(format!("{NAME_PREFIX}{}-{}", file.dev(), file.ino()))
}

/// Also removes the sockets of other files from the service manager.
fn inherited(path: &Path) -> Option<UnixListener> {
    let wanted = descriptor_name(path).ok();
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let mut listener = None;
    for name in names.split(':').filter(|name| name.starts_with(NAME_PREFIX)) {
        let Ok(Some(socket)) = os_linux::listen_fds::descriptor(name) else { continue };
        if wanted.as_deref() == Some(name) {
            listener = Some(UnixListener::from(socket));
        } else {
            remove_from_store(name);
        }
    }
    listener
}

fn replace(path: &Path) -> io::Result<UnixListener> {
    let staged = path.with_added_extension("new");
    match listen(&staged).and_then(|listener| fs::rename(&staged, path).map(|()| listener)) {
        // The last run's file makes room for the new one.
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => listen(path),
        result => result,
    }
}

/// Deletes the file at `path`, and creates a socket there.
fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    // The socket refuses all connections until it listens, so the mode that the umask gave it admits no client.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}
