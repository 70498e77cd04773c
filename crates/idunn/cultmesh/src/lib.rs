//! CultMesh: documents and subscriptions over CultNet's reliable UDP (RUDP).
//!
//! - [`Client`] reads, writes and subscribes to the documents of one server.
//! - [`DocumentServer`] serves a [`Catalog`] and sends changes to subscribers.
//! - [`Server`] exchanges encoded messages, for a service that decodes them itself.
//!
//! All three block and start no thread. They acknowledge, resend and ping only during a call, so keep calling
//! [`Client::next_change`] or `poll`. The protocol has neither encryption nor authentication: verify the signature of
//! each document that you rely on. `docs/idunn/cultmesh.md` describes the protocol and its limits.

mod client;
mod document_server;
pub mod fuzzing;
mod inbox;
mod listener;
mod message;
mod packet;
mod server;
mod session;
pub mod snapshot;
mod socket;
#[cfg(test)]
mod tests;

pub use client::Client;
pub use document_server::{Catalog, DocumentServer};
pub use listener::{Event, Peer};
pub use message::Change;
pub use packet::{disconnect_reply, is_connect};
pub use server::Server;
pub use snapshot::{Document, Request};

/// The connection ID of CultMesh's document catalog. It names the service, not a session.
pub const CATALOG_CONNECTION_ID: u32 = 0x0d1d_0002;

/// The maximum size of an encoded message.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The failure of a session or of a request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The socket failed, or nothing listens at the server's address.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The peer did not respond in time.
    #[error("the peer did not respond in time")]
    TimedOut,
    /// The session has ended. Connect again.
    #[error("the session has ended")]
    Closed,
    /// The server rejected the request, for this reason.
    #[error("the server rejected the request: {0:?}")]
    Rejected(String),
    /// The peer sent an invalid message.
    #[error("the peer sent an invalid message: {0}")]
    Invalid(String),
    /// A message is longer than [`MAX_MESSAGE_BYTES`].
    #[error("the message has more than {MAX_MESSAGE_BYTES} bytes; send or select fewer documents")]
    TooLong,
    /// The receiver is too slow.
    #[error("too many messages are waiting for the receiver")]
    QueueFull,
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error,
            Error::TimedOut => std::io::ErrorKind::TimedOut.into(),
            error => Self::other(error),
        }
    }
}
