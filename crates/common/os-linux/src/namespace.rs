//! Creates namespaces that an open file or a bind mount can keep alive.

use rustix::thread::UnshareFlags;
use std::io;

/// A type of namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// Network interfaces, addresses, ports and firewall rules.
    Network,
    /// System V IPC objects and POSIX message queues.
    Ipc,
}

/// Runs `work` on a dedicated thread in a new namespace, whose file is in `/proc/thread-self/ns`. Sockets that the
/// thread opens belong to that namespace.
///
/// # Errors
/// When the caller lacks `CAP_SYS_ADMIN`, or `work` fails.
pub fn within_new<T: Send>(kind: Namespace, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let flags = match kind {
        Namespace::Network => UnshareFlags::NEWNET,
        Namespace::Ipc => UnshareFlags::NEWIPC,
    };
    let joined = std::thread::scope(|scope| {
        scope
            .spawn(move || {
                // SAFETY: this short-lived thread unshares only a namespace. The descriptor table stays shared.
                #[allow(unsafe_code)]
                unsafe { rustix::thread::unshare_unsafe(flags) }?;
                work()
            })
            .join()
    });
    joined.unwrap_or_else(|_| Err(io::Error::other("the work in a new namespace panicked")))
}
