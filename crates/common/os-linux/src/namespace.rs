//! New namespaces that outlive whoever makes them: a file holds them.

use rustix::thread::UnshareFlags;
use std::io;

/// What a namespace has for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// Links, addresses, ports and rules.
    Network,
    /// Messages and memory between processes.
    Ipc,
}

/// Does `work` in a new empty namespace, on a thread of its own. What that thread opens belongs to the new namespace;
/// `/proc/thread-self/ns` has its file.
///
/// # Errors
/// When the kernel refuses a namespace, as it does without `CAP_SYS_ADMIN`, and those of `work`.
pub fn within_new<T: Send>(kind: Namespace, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let flags = match kind {
        Namespace::Network => UnshareFlags::NEWNET,
        Namespace::Ipc => UnshareFlags::NEWIPC,
    };
    let done = std::thread::scope(|scope| {
        scope
            .spawn(move || {
                // SAFETY: only a namespace is unshared, by a thread that ends here. File descriptors stay shared, so none
                // that another thread uses can change its meaning.
                #[allow(unsafe_code)]
                unsafe { rustix::thread::unshare_unsafe(flags) }?;
                work()
            })
            .join()
    });
    done.unwrap_or_else(|_| Err(io::Error::other("the work in a new namespace panicked")))
}
