//! The optional features of a guest agent. A bid states them, and a bid that lacks a required one cannot win.

use crate::error::ensure;
use crate::records::WorkloadIdentity;
use crate::{RecordType, Result};
use serde::{Deserialize, Serialize};

/// A feature that only some guest agents have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GuestFeature {
    /// Publishes a port through an ingress relay.
    IngressTunnel,
    /// Serves a terminal to a browser.
    Terminal,
    /// Connects WebRTC data channels to a port.
    WebrtcTunnel,
    /// A feature of a later version.
    #[serde(other)]
    Unknown,
}

impl GuestFeature {
    /// The features of this version's guest agent.
    pub const SERVED: &[Self] = &[Self::IngressTunnel, Self::Terminal, Self::WebrtcTunnel];

    fn description(self) -> &'static str {
        match self {
            Self::IngressTunnel => "a tunnel through an ingress relay; use the transport opentunnel or webrtc",
            Self::Terminal => "a terminal; request the VM without one",
            Self::WebrtcTunnel => "a WebRTC tunnel; its operator must upgrade it",
            Self::Unknown => "a feature that the request needs",
        }
    }
}

/// The record that a bid names as its `config`.
#[derive(Serialize, Deserialize)]
pub(crate) struct BidConfig {
    #[serde(flatten)]
    pub(crate) identity: WorkloadIdentity,
    #[serde(rename = "guestFeatures")]
    pub(crate) guest_features: Option<Vec<GuestFeature>>,
}

impl RecordType for BidConfig {
    const NSID: &'static str = WorkloadIdentity::NSID;
    const MAX_BYTES: usize = WorkloadIdentity::MAX_BYTES;
}

/// Fails with `Unservable` unless the bidder that wrote `config` has all `required` features.
pub(crate) fn check(config: Option<&BidConfig>, required: &[GuestFeature]) -> Result<()> {
    let served: &[GuestFeature] = match config {
        Some(BidConfig { guest_features: Some(features), .. }) => features,
        // The other implementation lists no features, and has no issuer on a link. Its agent would take an ingress tunnel for
        // a WebRTC tunnel.
        Some(config) if !config.identity.issuer_uri.starts_with("iroh://") => &[GuestFeature::WebrtcTunnel],
        _ => &[],
    };
    for feature in required {
        ensure!(served.contains(feature), Unservable, "this bidder cannot serve {}", feature.description());
    }
    Ok(())
}
