//! The files that a bidder writes into a plain VM, and that the guest agent reads.

use serde::{Deserialize, Serialize};

/// The directory of the guest agent's configuration. The requester enables a feature by adding its file.
pub const CONFIG_DIRECTORY: &str = "/etc/socialweb-guest-agent";
/// The path of the [`BidderConfig`].
pub const BIDDER_CONFIG_PATH: &str = "/etc/socialweb-guest-agent/bidder.json";
/// The secret with which the guest registers its SSH host key. The agent deletes the file after it has used it.
pub const BIND_SECRET_PATH: &str = "/root/secrets/socialweb.computer/bind-secret";
/// The file to which the requester's transport writes the guest's address, as `iroh://TICKET`.
pub const ADDRESS_PATH: &str = "/run/guest-fqdn";

/// Tells a guest how to reach its bidder. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BidderConfig {
    /// The URL of the guest control plane, without a trailing slash.
    pub base: String,
    /// The token audience with which the guest publishes and receives events.
    pub audience: String,
    /// The path of `accept.json`, which identifies the contract.
    pub accept_path: String,
    /// The path at which the agent keeps its login token.
    pub token_path: String,
    /// The guest's login name.
    pub role: String,
    /// The pinned guest tools that the requester has asked for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tools: Vec<crate::guest_tools::Download>,
    /// The URLs of the bidder's link relays.
    pub link_relays: Vec<String>,
    /// CA certificates of the link relays, in addition to the public roots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_relay_ca_pem: Option<String>,
    /// The pkarr server that resolves tickets which hold only a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link_discovery: Option<atproto::Url>,
    /// The network settings for WebRTC.
    pub webrtc: WebRtcConfig,
}

/// The UDP endpoint at which peers can reach a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WebRtcConfig {
    /// A UDP port that the host forwards to the guest, or 0 if it forwards none.
    pub udp_port: u16,
    /// The host's IP addresses at which that port is open.
    pub host_addresses: Vec<String>,
}
