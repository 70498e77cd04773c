//! The file with which a requester asks the guest agent for tunnels to ports of the VM.

use crate::Result;
use crate::error::{ensure, invalid};
use crate::records::is_tag;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of the file in the guest agent's configuration directory.
pub const CONFIG_FILE_NAME: &str = "tunnels.json";
/// The number of tunnels of one VM.
pub const MAX_TUNNELS: usize = 8;

/// The content of the file. It is public.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The tunnels.
    #[serde(default)]
    pub tunnels: Vec<Tunnel>,
}

/// A tunnel to one port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// The DNS label of the tunnel's events. It is also the label of its data channels.
    pub tag: String,
    /// The TCP port on the guest's loopback interface.
    #[serde(default)]
    pub port: u16,
    /// The URL of the ingress relay that publishes the port. Without one, the tunnel uses WebRTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// Another implementation's tunnel to the MCP server of its agent.
    #[serde(default, skip_serializing)]
    mcp: bool,
}

impl Tunnel {
    /// Returns a tunnel through the ingress relay `server`, or else over WebRTC.
    pub fn new(tag: String, port: u16, server: Option<String>) -> Self {
        Self { tag, port, server, mcp: false }
    }

    /// Checks that this version's guest agent can serve the tunnel.
    pub fn validate(&self) -> Result<()> {
        let tag = &self.tag;
        ensure!(is_tag(tag), InvalidRequest, "the tunnel tag \"{tag:.40}\" is not a DNS label of up to 32 characters");
        ensure!(!self.mcp, Unservable, "the tunnel {tag} leads to an MCP server, which this guest agent does not have");
        ensure!(self.port > 0, InvalidRequest, "the port of the tunnel {tag} must be 1 to 65535");
        // A WebRTC tunnel publishes a key under its tag.
        let is_reserved = self.server.is_none() && tag == "secrets";
        ensure!(!is_reserved, InvalidRequest, "the tag secrets is reserved; choose another tag for the tunnel");
        Ok(())
    }
}

impl Config {
    /// Parses the file, and checks that this version's guest agent can serve every tunnel.
    pub fn parse(text: &str) -> Result<Self> {
        let config: Self =
            serde_json::from_str(text).map_err(|error| invalid(format!("{CONFIG_FILE_NAME} is invalid: {error}")))?;
        ensure!(config.tunnels.len() <= MAX_TUNNELS, Unservable, "a VM can have at most {MAX_TUNNELS} tunnels");
        let mut tags = BTreeSet::new();
        for tunnel in &config.tunnels {
            tunnel.validate()?;
            ensure!(tags.insert(&tunnel.tag), InvalidRequest, "two tunnels have the tag {}", tunnel.tag);
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_is_served_or_refused_by_name() {
        let parse = |entries: &str| Config::parse(&format!(r#"{{"tunnels": [{entries}]}}"#));
        assert_eq!(parse(r#"{"tag": "ssh", "port": 22}"#).unwrap().tunnels, [Tunnel::new("ssh".into(), 22, None)]);
        for (entries, expected) in [
            (r#"{"tag": "tools", "port": 0, "mcp": true}"#, "tools leads to an MCP server"),
            (r#"{"tag": "ssh"}"#, "must be 1 to 65535"),
            (r#"{"tag": "../x", "port": 1}"#, "not a DNS label"),
            (r#"{"tag": "secrets", "port": 1}"#, "is reserved"),
            (r#"{"tag": "a", "port": 1}, {"tag": "a", "port": 2}"#, "two tunnels have the tag a"),
        ] {
            let error = parse(entries).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }
}
