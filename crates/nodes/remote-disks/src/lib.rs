//! Network block devices for Kubernetes nodes that run on other hosts.
//!
//! Persistent volumes and container images are files on the control plane's host. The server, `RemoteDisks`, exports
//! them over an encrypted connection. On the node, [`client::forward`] connects the kernel's NBD driver to an export.
//!
//! - The server acknowledges a write only after fsync. A node can therefore keep its file system mounted even if the
//!   server's host loses power.
//! - The client resends unacknowledged requests after it reconnects, so an outage delays I/O but does not fail it.
//! - Detaching a file fences the node: the server rejects all further requests, including those in transit.

pub mod client;
mod protocol;
#[cfg(feature = "server")]
mod server;

pub use protocol::{ALPN, ExportInfo, MAX_PAYLOAD_BYTES};
#[cfg(feature = "server")]
pub use server::RemoteDisks;
