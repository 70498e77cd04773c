//! The CLI's access to gateways: their URLs, the saved logins and the XRPC client.
//!
//! A gateway is the public API of a server. It speaks XRPC, the AT Protocol's convention for JSON over HTTP.

mod client;
mod connect;
mod logins;
mod url;

pub(crate) use client::{Connection, cluster_nsid, error_name, gateway_version, xrpc_error};
pub use client::{Session, gateway_nsid};
pub use connect::streaming_client;
pub(crate) use connect::{http_client, retry_connect, send, send_stream};
pub use logins::{Login, LoginStore};
pub(crate) use logins::{account_name, environment_token};
pub use url::GatewayUrl;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Removes control characters other than newlines, so that a gateway's text cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.chars().filter(|c| *c == '\n' || !c.is_control()).collect()
}

/// Decodes one field of a method's output.
pub(crate) fn field<T: DeserializeOwned>(response: &Value, name: &str) -> Result<T> {
    T::deserialize(&response[name]).with_context(|| format!("the response has an invalid `{name}` field"))
}
