//! Gives an HTTPS URL to a server that has no public port.
//!
//! A *subscriber* proves to the relay that it holds a signing key, and keeps one WebSocket open to it. The relay serves
//! a subdomain named after the key, and passes each *visitor's* request over that WebSocket. [`Client`] is a subscriber
//! that forwards the requests to a local HTTP server, and [`Server`] is the relay.
//!
//! The *base protocol* (`com.fedproxy.temp.xrpc.subscribe`) carries a request or response in one JSON frame, so its
//! bodies are small and must be text. If both sides are from this crate, they use *streams* instead: each request gets
//! a byte stream with flow control, over which the relay speaks HTTP/1.1 to the local server.

mod client;
mod frame;
pub mod fuzzing;
mod headers;
mod registration;
mod server;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod visitor;
mod websocket;

pub use client::{Client, ClientOptions, Status};
pub use ingress_relay_url::RelayUrl;
pub use server::{Limits, Owners, Server, ServerError, ServerOptions, TlsFiles};
pub use visitor::Visitor;
