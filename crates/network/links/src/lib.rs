//! Encrypted connections over iroh (a peer-to-peer QUIC library) between hosts that have no inbound ports.
//!
//! A *link* is a QUIC connection between two [`Endpoint`]s, each identified by an Ed25519 public key. Its packets travel
//! through a relay server that both hosts connect to, or directly over UDP. A [`Ticket`] holds the key and the relays
//! of an endpoint. An endpoint serves several protocols, which are told apart by their TLS ALPN identifiers.
//!
//! Any host that knows a ticket can connect, so each protocol authenticates its callers.

pub mod admission;
mod client;
pub mod dumbpipe;
mod endpoint;
mod error;
mod guard;
pub mod http;
mod liveness;
pub mod mesh;
mod options;
pub mod owner;
mod packet_runtime;
mod pipe_share;
mod probe;
#[cfg(feature = "relay")]
pub mod relay;
mod server;
mod socket;
mod stream;
pub mod testing;
mod ticket;

pub use client::Client;
pub use endpoint::Endpoint;
pub use error::Error;
pub use iroh::{EndpointId, RelayUrl, SecretKey};
pub use options::is_loopback;
pub use options::{Limits, Options, Udp};
pub use pipe_share::PipeShare;
pub use server::{Handler, Usage};
pub use stream::Stream;
pub use ticket::Ticket;

/// Aborts a task when dropped.
struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
