//! The configuration with which a guest fetches its secret files from the requester.
//!
//! User data is public, so it contains only this configuration. The guest calls `getSecrets` with a workload token.

use serde::{Deserialize, Serialize};

/// The name of the file in the guest agent's configuration directory.
pub const CONFIG_FILE_NAME: &str = "secrets.json";
/// The path of `getSecrets`. The contract's name follows as a further segment.
pub const GET_SECRETS_PATH: &str = "/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets";
/// The file that the guest agent creates after it has written all secrets.
pub const READY_PATH: &str = "/run/socialweb-guest-agent/secrets.ready";

/// The content of [`CONFIG_FILE_NAME`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Config {
    /// The requester's name for the contract.
    pub contract: String,
    /// The audience of the workload token.
    pub audience: String,
    /// The requester's ticket, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ticket: Option<String>,
    /// CA certificates of the link relays in the ticket, in addition to the public roots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_ca_pem: Option<String>,
    /// The full URL of `getSecrets` for this contract, for a guest that cannot use the ticket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Whether a guest that cannot call `getSecrets` may ask for the secrets in a sealed, public record.
    pub sealed_fallback: bool,
}
