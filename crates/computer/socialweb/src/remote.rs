//! The CLI's access to gateways: their URLs, the saved logins and the XRPC client.
//!
//! A gateway is the public API of a remote server. It speaks XRPC, the AT Protocol's convention for JSON over HTTP.

mod client;
mod logins;
mod url;

pub(crate) use client::gateway_version;
pub use client::{Connection, Session, cluster_nsid, error_name, gateway_nsid};
pub use logins::{Login, LoginStore, environment_token};
pub use url::GatewayUrl;

/// Removes control characters other than newlines, so that a gateway's text cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().filter(|c| *c == '\n' || !c.is_control()).collect()
}
