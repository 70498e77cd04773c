//! The server side of the subset of SPDY/3.1 that Kubernetes clients use.
//!
//! Only port forwarding needs it. kubectl sends it inside a WebSocket (KEP-4006) or after an HTTP/1.1 upgrade. There is
//! no flow control, because the clients do not implement it, so an unread stream blocks its whole connection.

mod frame;
mod headers;
mod session;
#[cfg(test)]
mod tests;

pub(super) use session::{Session, SpdyStream};
