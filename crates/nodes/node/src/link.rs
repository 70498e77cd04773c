//! The node's endpoint for iroh, a peer-to-peer QUIC library. It carries *links*: encrypted connections that need no
//! inbound port.
//!
//! A node that is rented from a third party reaches its control plane (the *gateway*), its disks and the other nodes
//! only over links. A local node, which runs on the control plane's host, binds an endpoint only if its cluster also
//! has nodes on other hosts.

mod bidder;
mod bootstrap;
mod contract;
mod login;
mod loopback_relay;

#[cfg(test)]
mod tests;

pub(crate) use bidder::Bidder;
pub(crate) use bootstrap::{bootstrap, enrol};

use crate::boot::resolver;
use links::{Endpoint, RelayUrl, SecretKey, Ticket};
use runtime::BoxError;
use std::io;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OnceCell};

static CURRENT: OnceCell<NodeLink> = OnceCell::const_new();
static RUNTIME: OnceCell<Handle> = OnceCell::const_new();
static CONTRACT_ENDED: Notify = Notify::const_new();

/// The node's endpoint.
pub(crate) struct NodeLink {
    pub(crate) endpoint: Endpoint,
    /// The client for the gateway, on a rented node. It follows the replica that owns the node's cluster.
    pub(crate) gateway: Option<links::Client>,
    /// The runtime that drives the connections. It serves network disks, so a task on it that accesses a file
    /// can deadlock.
    pub(crate) runtime: Handle,
}

/// Returns the node's endpoint, if it is bound.
pub(crate) fn current() -> Option<&'static NodeLink> {
    CURRENT.get()
}

/// Whether the node reaches its gateway over a link.
pub(crate) fn is_rented() -> bool {
    current().is_some_and(|link| link.gateway.is_some())
}

/// Completes when the gateway reports that it no longer rents this VM. Never completes on a local node.
pub(crate) async fn contract_ended() {
    CONTRACT_ENDED.notified().await;
}

/// Returns the node's endpoint, and binds it with `relays` if necessary.
///
/// This seeds random number generators, so it must not be called before the VM is restored from a snapshot.
pub(crate) async fn bind(relays: Vec<RelayUrl>, relay_ca_pem: Option<String>) -> Result<&'static NodeLink, BoxError> {
    bind_with_gateway(relays, relay_ca_pem, None, None).await
}

/// Like `bind`. On a rented node, `gateway` is the gateway's iroh address (its *ticket*).
async fn bind_with_gateway(
    relays: Vec<RelayUrl>,
    relay_ca_pem: Option<String>,
    gateway: Option<Ticket>,
    enrolment_secret: Option<String>,
) -> Result<&'static NodeLink, BoxError> {
    let nameservers = resolver::nameservers();
    let options = links::Options { relays, relay_ca_pem, nameservers, ..links::Options::default() };
    let runtime = RUNTIME.get_or_try_init(|| async { start_runtime() }).await?;
    let bind_endpoint = async move {
        // After an error, dropping the forwarders frees their ports for the next attempt.
        let mut forwarders = loopback_relay::forward_all(&options.relays).await?;
        let endpoint = Endpoint::bind_with_secret(SecretKey::generate(), options, enrolment_secret.as_deref()).await?;
        forwarders.detach_all();
        let gateway = gateway.map(|ticket| endpoint.client(ticket));
        Ok(NodeLink { endpoint, gateway, runtime: Handle::current() })
    };
    runtime.spawn(CURRENT.get_or_try_init(|| bind_endpoint)).await?
}

fn start_runtime() -> io::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("link".into()).spawn(move || {
        // Otherwise an allocation in this thread could wait for writeback to a disk that this thread serves.
        if let Err(error) = rustix::process::configure_io_flusher_behavior(true) {
            tracing::warn!(%error, "cannot mark the link thread as an I/O flusher");
        }
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}
