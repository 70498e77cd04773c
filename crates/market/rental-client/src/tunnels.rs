//! The tunnels to ports of a VM.

use crate::{Rental, Request, Result, invalid};
use ingress_relay_url::RelayUrl;
use market_protocol::opentunnel::{DEFAULT_SERVER, parse_server};
use market_protocol::tunnels;
use serde::{Deserialize, Serialize};

/// An HTTP port of the VM that gets a public URL from an ingress relay or an opentunnel server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tunnel {
    /// A DNS label of up to 32 characters, under which the VM reports the URL.
    pub tag: String,
    /// The port on the VM's loopback interface.
    pub port: u16,
    /// The URL of that server. Defaults to the requester's ingress relay, or to `https://opentunnel.xyz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

/// A TCP port of the VM that only its owner reaches, over WebRTC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebRtcTunnel {
    /// A DNS label of up to 32 characters that names the tunnel.
    pub tag: String,
    /// The port on the VM's loopback interface.
    pub port: u16,
}

impl WebRtcTunnel {
    /// Returns a tunnel to `port`.
    pub fn new(tag: impl Into<String>, port: u16) -> Self {
        Self { tag: tag.into(), port }
    }
}

impl Tunnel {
    /// Returns the ingress relay that the tunnel names, if any.
    pub fn relay(&self) -> Result<Option<RelayUrl>> {
        let relay = self.server.as_deref().map(str::parse).transpose();
        relay.map_err(|error| invalid(format!("the server of the tunnel {} is invalid: {error}", self.tag)))
    }

    /// Validates an opentunnel, and returns the origin of its server.
    pub fn opentunnel_server(&self) -> Result<String> {
        let Self { tag, port, server } = self;
        let server = parse_server(server.as_deref().unwrap_or(DEFAULT_SERVER))
            .map_err(|error| invalid(format!("the tunnel {tag} is invalid: {}", error.message)))?;
        tunnels::Tunnel::new(tag.clone(), *port, Some(server.clone())).validate()?;
        Ok(server)
    }
}

impl Request {
    /// Returns the tags of all tunnels.
    pub fn tunnel_tags(&self) -> impl Iterator<Item = &String> {
        self.url_tags().chain(self.webrtc_tunnels.iter().map(|tunnel| &tunnel.tag))
    }

    /// Returns the tags of the tunnels that get a URL.
    pub fn url_tags(&self) -> impl Iterator<Item = &String> {
        self.tunnels.iter().chain(&self.opentunnels).map(|tunnel| &tunnel.tag)
    }

    /// Returns the entries of the WebRTC tunnels in the guest agent's file.
    pub fn webrtc_entries(&self) -> impl Iterator<Item = tunnels::Tunnel> {
        self.webrtc_tunnels.iter().map(|tunnel| tunnels::Tunnel::new(tunnel.tag.clone(), tunnel.port, None))
    }
}

impl Rental {
    /// Fails unless the VM has a WebRTC tunnel with this tag.
    pub fn check_webrtc_tunnel(&self, tag: &str) -> Result<()> {
        let tags: Vec<_> = self.webrtc_tunnels.iter().map(|tunnel| tunnel.tag.as_str()).collect();
        if tags.contains(&tag) {
            return Ok(());
        }
        let others = if tags.is_empty() { "none".into() } else { tags.join(", ") };
        Err(invalid(format!("VM {} has no WebRTC tunnel with the tag {tag:.40}; it has {others}", self.name)))
    }
}
