//! The CLI's access to gateways: their URLs, the saved logins and the XRPC client.
//!
//! A gateway is the public API of a remote server. It speaks XRPC, the AT Protocol's convention for JSON over HTTP.

mod client;
mod logins;
mod url;

pub(crate) use client::gateway_version;
pub(crate) use client::{Connection, cluster_nsid, error_name};
pub use client::{Session, gateway_nsid};
pub(crate) use logins::environment_token;
pub use logins::{Login, LoginStore};
pub use url::GatewayUrl;

/// Removes control characters other than newlines, so that a gateway's text cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().filter(|c| *c == '\n' || !c.is_control()).collect()
}
