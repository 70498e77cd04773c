//! The boot settings of a node that runs in a VM rented from a third party.
//!
//! The *gateway* hosts the node's cluster, and a *bidder* runs its VM. The VM's user data is public, so it contains only
//! a [`LinkBoot`]. The agent obtains a *workload token*, a JWT that identifies the VM, from the bidder. It then connects
//! to the gateway over a *link*, an encrypted peer-to-peer connection made with the iroh library, and exchanges the
//! token for its [`BootConfig`] and [`JoinSecret`].

use crate::{BootConfig, JoinSecret};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The first line of a VM's `user-data` that contains a [`GuestBoot`] instead of a [`BootConfig`].
pub const GUEST_USER_DATA_HEADER: &str = "#socialweb-guest";

/// The path of the [`BootConfig`] in the response to `getSecrets`, the gateway's endpoint for node credentials.
pub const BOOT_CONFIG_PATH: &str = "/etc/socialweb/node/boot.json";

/// The path of the [`JoinSecret`] in the response to `getSecrets`.
pub(crate) const JOIN_SECRET_PATH: &str = "/etc/socialweb/node/join.json";

/// The path of the credential for the node's link in the response to `getSecrets`.
pub const LINK_CREDENTIAL_PATH: &str = "/etc/socialweb/node/link-credential";

/// Maximum length of a ticket, audience or URL.
const MAX_VALUE_BYTES: usize = 4096;

/// Maximum size of the relays' CA certificates.
const MAX_CA_BYTES: usize = 32 << 10;

/// Maximum length of a contract's name.
const MAX_NAME_BYTES: usize = 253;

/// The public settings with which a rented node finds its gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkBoot {
    /// Always [`LinkBoot::VERSION`].
    pub version: u32,
    /// The gateway's iroh address, which includes its public key and relay servers.
    pub ticket: String,
    /// The CA certificates of the ticket's relays in PEM format, if they have a private CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_ca_pem: Option<String>,
    /// The name of the ComputeContract, the API object in which the gateway tracks the rental of this VM.
    pub contract: String,
    /// The audience that the gateway expects in the workload token.
    pub audience: String,
    /// The HTTP or HTTPS URL from which an ordinary cloud image downloads the agent.
    pub agent_url: String,
    /// The SHA-256 digest of the agent, in lower-case hexadecimal.
    pub agent_sha256: String,
}

/// A field of a [`LinkBoot`] is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the node's {field} must be {expected}")]
pub struct InvalidLinkBoot {
    /// The field's name in JSON.
    pub field: &'static str,
    /// A description of the valid values.
    pub expected: &'static str,
}

impl LinkBoot {
    /// The version of the cloud-config and of the protocol between agent and gateway. A bidder runs its own build of the
    /// agent, so any incompatible change to either needs a new version.
    pub const VERSION: u32 = 1;

    /// Checks the syntax of all fields.
    ///
    /// # Errors
    /// With the first invalid field.
    pub fn validate(&self) -> Result<(), InvalidLinkBoot> {
        let check = |is_valid: bool, field, expected| is_valid.then_some(()).ok_or(InvalidLinkBoot { field, expected });
        let is_printable = |value: &str| {
            (1..=MAX_VALUE_BYTES).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let is_url = |value: &str, scheme: &str| is_printable(value) && value.starts_with(scheme);
        let is_name = self.contract.len() <= MAX_NAME_BYTES
            && self.contract.starts_with(|first: char| first.is_ascii_alphanumeric())
            && self.contract.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let is_digest = self.agent_sha256.len() == 64
            && self.agent_sha256.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        check(self.version == Self::VERSION, "version", "1")?;
        check(is_printable(&self.ticket), "ticket", "1 to 4096 ASCII characters without spaces")?;
        let is_ca_text = |pem: &str| {
            pem.len() <= MAX_CA_BYTES && pem.bytes().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
        };
        check(self.relay_ca_pem.as_deref().is_none_or(is_ca_text), "relayCaPem", "at most 32 KiB of ASCII text")?;
        check(is_name, "contract", "an object name of at most 253 characters")?;
        check(is_url(&self.audience, "api://"), "audience", "an api:// URL of at most 4096 ASCII characters")?;
        let is_http_url = is_url(&self.agent_url, "https://") || is_url(&self.agent_url, "http://");
        check(is_http_url, "agentUrl", "an HTTP or HTTPS URL of at most 4096 ASCII characters")?;
        check(is_digest, "agentSha256", "64 lower-case hexadecimal digits")
    }

    /// Returns the URL path at which the gateway serves this node's [`SecretFile`]s.
    pub fn secrets_path(&self) -> String {
        format!("/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/{}", self.contract)
    }
}

/// The settings that a bidder passes to its own node image, in place of a [`BootConfig`]. The token that the VM gets on
/// its `join` drive is then the single-use *bind secret*, with which the agent registers its key at the bidder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GuestBoot {
    /// The tenant's settings. They are untrusted, and never affect the VM's egress filter.
    pub link: LinkBoot,
    /// The bidder's API for guests as the VM reaches it, such as `http://10.0.2.2:4000`. The egress filter allows it.
    pub control_plane: String,
    /// The bidder's name for the VM.
    pub role: String,
    /// The `at://` URI of the public AT Protocol record in which the tenant accepted the bidder's offer.
    pub accept_uri: String,
    /// The content hash (CID) of the record at `accept_uri`.
    pub accept_cid: String,
    /// The URLs of the link relays that the bidder's operator has configured, as the host reaches them. The egress filter
    /// allows them, even on the host's loopback interface or in a private network.
    pub relays: Vec<String>,
}

/// An element of the response to `getSecrets`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretFile {
    /// An absolute path. The agent uses it only as a key, and keeps the content in memory.
    pub path: String,
    /// The file's content.
    pub value: String,
}

impl std::fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretFile").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The response to `getSecrets` lacks a valid file. The error omits the content, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the gateway's secrets contain no valid {path}; the gateway and the agent may be of different versions")]
pub struct InvalidSecrets {
    /// The path of the file.
    pub path: &'static str,
}

/// Builds the response to `getSecrets` from a serialized [`BootConfig`] and [`JoinSecret`].
pub fn secret_files(boot_config: &str, join_secret: &str) -> Vec<SecretFile> {
    let files = [(BOOT_CONFIG_PATH, boot_config), (JOIN_SECRET_PATH, join_secret)];
    files.map(|(path, value)| SecretFile { path: path.to_owned(), value: value.to_owned() }).into()
}

/// Returns the file at [`LINK_CREDENTIAL_PATH`].
pub fn link_credential(files: &[SecretFile]) -> Option<String> {
    files.iter().find(|file| file.path == LINK_CREDENTIAL_PATH).map(|file| file.value.clone())
}

/// Parses the response to `getSecrets`. Ignores unknown files.
pub fn parse_secret_files(files: &[SecretFile]) -> Result<(BootConfig, JoinSecret), InvalidSecrets> {
    fn parse<T: DeserializeOwned>(files: &[SecretFile], path: &'static str) -> Result<T, InvalidSecrets> {
        let file = files.iter().find(|file| file.path == path);
        file.and_then(|file| serde_json::from_str(&file.value).ok()).ok_or(InvalidSecrets { path })
    }
    Ok((parse(files, BOOT_CONFIG_PATH)?, parse(files, JOIN_SECRET_PATH)?))
}
