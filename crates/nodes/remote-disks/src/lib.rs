//! Network block devices for Kubernetes nodes that run on other hosts.
//!
//! Persistent volumes and container images are files on the control plane's host. The server, `RemoteDisks`, exports
//! them over an encrypted connection. On the node, the [`client`] connects the kernel's NBD driver to an export.
//!
//! - The client keeps each write until the server has fsynced it, and resends all that it keeps after it reconnects. An
//!   outage therefore delays I/O but loses none, even if the server's host loses power.
//! - A flush completes only after the server's fsync.
//! - The client caches the blocks of images, and reads ahead those that the last start of an image read.
//! - A quiet disk uses the connection that carries the node's API requests, so an idle node needs only one.
//! - Detaching a file fences the node: the server rejects all further requests, including those in transit.
//! - Replicas of the server can share the disks. A replica that has lost a cluster can no longer change its files.

pub mod client;
mod protocol;
#[cfg(feature = "server")]
mod server;

pub use protocol::{ALPN, ExportInfo, MAX_PAYLOAD_BYTES};
#[cfg(feature = "server")]
pub use server::{OwnedClusters, RemoteDisks, Replicas, Stream};
