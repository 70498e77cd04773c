//! The description of a VM to rent.

use crate::{Tunnel, WebRtcTunnel};
use atproto::Did;
use jiff::Timestamp;
use market_protocol::records::Architecture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// With this label, a request for a terminal also admits the bidders that serve none.
pub const OPTIONAL_TERMINAL_LABEL: &str = "socialweb.computer/optional-terminal";

/// A request for one VM. Its size, user data, keys, tunnels and policy are published in the owner's repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Request {
    /// A DNS label that is unique among the owner's rentals that have not ended. It is not published.
    pub name: String,
    /// The public name of the VM, which is part of the subject of its workload tokens. Defaults to a random name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vm_name: Option<String>,
    /// The CPU architecture. Defaults to amd64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub architecture: Option<Architecture>,
    /// The number of CPUs. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<u32>,
    /// The memory size, such as `512M` or `4G`. Defaults to `1G`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
    /// The disk size. Defaults to `10G`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// An image to boot instead of the bidder's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    /// A cloud-config, to which the requester adds SSH access. It is public and must not contain secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_data: Option<String>,
    /// OpenSSH public keys that may log in as root, in addition to the key that is generated for the rental.
    pub authorized_keys: Vec<String>,
    /// The name of a built-in policy, or a policy workflow in YAML. Defaults to the requester's default policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The arguments of the policy.
    pub policy_args: BTreeMap<String, String>,
    /// If not empty, only these bidders can win.
    pub bidders: Vec<Did>,
    /// Bidders that cannot win.
    pub denied_bidders: Vec<Did>,
    /// The time at which the requester releases the VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// How long the VM may take to become ready after the bidder has issued its receipt. Defaults to 10 minutes,
    /// or to 40 with an `image`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_timeout_seconds: Option<u32>,
    /// Ports of the VM to publish through ingress relays.
    pub tunnels: Vec<Tunnel>,
    /// Ports of the VM to publish through opentunnel servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub opentunnels: Vec<Tunnel>,
    /// TCP ports of the VM that the owner reaches over WebRTC.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webrtc_tunnels: Vec<WebRtcTunnel>,
    /// Whether the VM serves a terminal to the owner's browser.
    pub terminal: bool,
    /// Whether the VM may rent further VMs as an agent of the owner. It requires `expires_at`.
    pub allow_renting: bool,
    /// Whether the VM has a requester that rents one further VM when it is started. It requires `allow_renting`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub nested_requester: bool,
    /// An existing account that may act for the owner while the rental lasts. It requires `expires_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub associate: Option<Did>,
    /// A program that the VM runs when it is started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<crate::Agent>,
    /// The programs that the bidder must install in `/usr/local/bin`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub guest_tools: Vec<String>,
    /// Whether a VM that cannot reach the requester may get its secrets in a public record, encrypted to its key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sealed_secrets: bool,
    /// Private data of the caller, stored with the rental.
    pub labels: BTreeMap<String, String>,
}

impl Request {
    /// Returns a request with default settings.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// A custom image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Image {
    /// The HTTPS URL of the image's directory, or of the `image.json` in it.
    pub url: String,
    /// The SHA-256 digest of the manifest, in lower-case hexadecimal.
    pub sha256: String,
}
