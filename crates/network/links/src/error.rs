//! The crate's error type.
//!
//! A link is a connection made with iroh (a peer-to-peer QUIC library). A ticket holds a peer's public key and
//! addresses. Discovery looks up the addresses of a ticket that has only the key, which is also called the endpoint ID.

use std::io;

/// A link operation failed. Causes are stored as text, because concurrent callers share the result of one dial.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not a ticket.
    #[error("not an iroh endpoint ticket: {0}")]
    InvalidTicket(String),
    /// A certificate or private key cannot be used.
    #[error("invalid TLS configuration: {0}")]
    Tls(String),
    /// An endpoint or relay cannot start.
    #[error("cannot listen: {0}")]
    Bind(String),
    /// The ticket holds only an endpoint ID, and discovery is disabled.
    #[error("the peer's ticket has no address, and no discovery server is configured")]
    NoAddress,
    /// No address in an untrusted ticket is public or in an allowed network.
    #[error("the peer's ticket has no address that is public or in an allowed network: {0}")]
    Forbidden(String),
    /// The peer refused or closed the connection, or discovery failed.
    #[error("cannot connect to the peer: {0}")]
    Connect(String),
    /// The peer did not respond in time.
    #[error("the peer did not respond in time; check that it is running and that both hosts can reach its relay")]
    Timeout,
    /// An HTTP exchange failed.
    #[error("the HTTP request failed: {0}")]
    Http(String),
    /// An HTTP response body exceeded the caller's limit.
    #[error("the response is larger than {0} bytes")]
    ResponseTooLarge(usize),
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = if error == Error::Timeout { io::ErrorKind::TimedOut } else { io::ErrorKind::Other };
        Self::new(kind, error)
    }
}

/// Formats an error with its causes.
pub(crate) fn describe(error: impl std::error::Error + 'static) -> String {
    runtime::error_chain(&error).to_string()
}
