//! Listening sockets that stay open while the server restarts.
//!
//! The server gives a duplicate of each socket to its service manager, which passes it to the next process. This is
//! systemd's *file descriptor store*: see `sd_notify(3)` and `sd_listen_fds(3)`. Between the two processes, the kernel
//! queues new connections instead of refusing them. Without a service manager, [`bind`] is an ordinary bind.

pub mod message;
pub mod successor;
pub mod unix;

use parking_lot::{Mutex, MutexGuard};
use rustix::net::{Shutdown, SocketAddrUnix};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::LazyLock;
use std::time::Duration;

/// The number of connections that can wait for the next process. `net.core.somaxconn` may lower it.
const BACKLOG: i32 = 4096;
/// How long a server that is ready may take to claim an inherited socket. Controllers open some ports late.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The inherited sockets that this process has not asked for yet.
static UNCLAIMED: LazyLock<Mutex<Vec<(SocketAddr, TcpListener)>>> = LazyLock::new(|| Mutex::new(inherited_sockets()));

/// Duplicates of the sockets that [`release_tracked`] closes. `None` until [`track_later_binds`].
static TRACKED: Mutex<Option<Vec<(SocketAddr, TcpListener)>>> = Mutex::new(None);

/// Returns the inherited socket for `address`, or else binds a new one and gives it to the service manager.
///
/// Dropping the socket leaves the port open for the next process. Call [`release`] to close the port.
///
/// # Errors
/// When the address cannot be bound.
///
/// # Panics
/// Outside a tokio runtime.
pub fn bind(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let mut unclaimed = unclaimed();
    let listener = match unclaimed.iter().position(|(bound, _)| *bound == address) {
        Some(index) => unclaimed.swap_remove(index).1,
        None => bind_new(address, &mut unclaimed)?,
    };
    listener.set_nonblocking(true)?;
    if let Some(tracked) = &mut *TRACKED.lock() {
        tracked.push((listener.local_addr()?, listener.try_clone()?));
    }
    tokio::net::TcpListener::from_std(listener)
}

/// Closes the port of a socket that [`bind`] returned, in this process and in the service manager.
pub fn release(listener: &tokio::net::TcpListener) {
    if let Ok(address) = listener.local_addr() {
        close_port(address, listener.as_fd());
        if let Some(tracked) = &mut *TRACKED.lock() {
            tracked.retain(|(bound, _)| *bound != address);
        }
    }
}

/// Makes [`release_tracked`] apply to the sockets of each later [`bind`]. Without a service manager, it has no effect,
/// because dropping a socket then closes its port.
pub fn track_later_binds() {
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        TRACKED.lock().get_or_insert_default();
    }
}

/// Closes the ports that were bound since [`track_later_binds`], so that this process can bind them again.
pub fn release_tracked() {
    let tracked = TRACKED.lock().as_mut().map(std::mem::take).unwrap_or_default();
    for (address, listener) in tracked {
        close_port(address, listener.as_fd());
    }
}

/// Tells the service manager that the server has started. A minute later, closes the inherited ports that the server
/// has not asked for, such as those that were removed from its configuration.
pub fn notify_ready() {
    notify("READY=1", None);
    if !unclaimed().is_empty() {
        std::thread::spawn(|| {
            std::thread::sleep(CLAIM_TIMEOUT);
            close_unclaimed();
        });
    }
}

fn close_unclaimed() {
    unclaimed().drain(..).for_each(|(address, listener)| close_port(address, listener.as_fd()));
}

fn unclaimed() -> MutexGuard<'static, Vec<(SocketAddr, TcpListener)>> {
    UNCLAIMED.lock()
}

fn bind_new(address: SocketAddr, unclaimed: &mut Vec<(SocketAddr, TcpListener)>) -> io::Result<TcpListener> {
    let listener = match TcpListener::bind(address) {
        // The configuration may have moved the port to an overlapping address, such as from 127.0.0.1 to 0.0.0.0.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            for (bound, listener) in unclaimed.extract_if(.., |(bound, _)| bound.port() == address.port()) {
                close_port(bound, listener.as_fd());
            }
            TcpListener::bind(address)?
        }
        result => result?,
    };
    rustix::net::listen(&listener, BACKLOG)?;
    notify(&format!("FDSTORE=1\nFDNAME={}", descriptor_name(listener.local_addr()?)), Some(listener.as_fd()));
    Ok(listener)
}

fn close_port(address: SocketAddr, listener: BorrowedFd<'_>) {
    remove_from_store(&descriptor_name(address));
    // Unlike `close`, this stops the socket from listening even while duplicates of it are open.
    let _ = rustix::net::shutdown(listener, Shutdown::Read);
}

fn remove_from_store(name: &str) {
    notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), None);
}

/// A name must not contain a colon, which separates the names in `LISTEN_FDNAMES`.
fn descriptor_name(address: SocketAddr) -> String {
    format!("tcp-{address}").replace(':', "_")
}

fn inherited_sockets() -> Vec<(SocketAddr, TcpListener)> {
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let open = |name: &str| {
        let listener = TcpListener::from(os_linux::listen_fds::descriptor(name).ok()??);
        if rustix::net::sockopt::socket_acceptconn(&listener) != Ok(true) {
            remove_from_store(name);
            return None;
        }
        Some((listener.local_addr().ok()?, listener))
    };
    names.split(':').filter(|name| name.starts_with("tcp-")).filter_map(open).collect()
}

/// Sends a message to the service manager, if there is one.
fn notify(text: &str, descriptor: Option<BorrowedFd<'_>>) {
    if let Err(error) = try_notify(text, descriptor) {
        tracing::warn!(%error, notification = text, "cannot notify the service manager");
    }
}

fn try_notify(text: &str, descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let Ok(path) = std::env::var("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddrUnix::new_abstract_name(name.as_bytes())?,
        None => SocketAddrUnix::new(path.as_str())?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    rustix::net::connect(&socket, &address)?;
    message::send(socket.as_fd(), text, descriptor)
}
