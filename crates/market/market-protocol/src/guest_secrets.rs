//! The configuration with which a guest fetches its secret files from the requester.
//!
//! User data is public, so it contains only this configuration. The guest calls `getSecrets` with a workload token.
//!
//! Other implementations put the call into a script of their own, and write only `fallback` and `getSecrets`. The script
//! and the guest agent then signal each other with [`READY_PATH`] and [`REQUEST_PATH`].

use serde::{Deserialize, Serialize};

/// The name of the file in the guest agent's configuration directory.
pub const CONFIG_FILE_NAME: &str = "secrets.json";
/// The path of `getSecrets`. The contract's name follows as a further segment.
pub const GET_SECRETS_PATH: &str = "/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets";
/// The file that is created after all secrets are written. It holds their source and number, such as `getSecrets 2`.
pub const READY_PATH: &str = "/run/socialweb-guest-agent/secrets.ready";
/// The file with which the requester's script gives up, and tells the guest agent to ask for sealed secrets.
pub const REQUEST_PATH: &str = "/run/socialweb-guest-agent/secrets.request";
/// The only value of [`Config::fallback`].
pub const FALLBACK_SEALED: &str = "sealed";

/// The content of [`CONFIG_FILE_NAME`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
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
    /// [`FALLBACK_SEALED`] or empty. It means the same as `sealed_fallback`, and other implementations read only this.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fallback: String,
    /// Whether the user data has a script that calls `getSecrets`.
    pub get_secrets: bool,
}

impl Config {
    /// Returns whether the guest may ask for sealed secrets, in either spelling.
    pub fn allows_sealed(&self) -> bool {
        self.sealed_fallback || self.fallback == FALLBACK_SEALED
    }

    /// Returns whether only the requester's script knows where to call `getSecrets`.
    pub fn relies_on_script(&self) -> bool {
        self.get_secrets && self.ticket.is_none() && self.url.is_none()
    }
}
