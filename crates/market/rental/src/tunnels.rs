//! Configures a rented VM to publish its ports through an ingress relay.

use crate::{Result, Tunnel, invalid};
use ingress_relay::{GuestTunnel, GuestTunnels, RelayUrl};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use serde_json::json;

impl Tunnel {
    /// Returns the ingress relay that the tunnel names, if any.
    pub(crate) fn relay(&self) -> Result<Option<RelayUrl>> {
        let relay = self.server.as_deref().map(str::parse).transpose();
        relay.map_err(|error| invalid(format!("the server of the tunnel {} is invalid: {error}", self.tag)))
    }
}

/// Adds the file from which the guest agent starts the tunnels.
pub(crate) fn configure(config: &mut CloudConfig, tunnels: &[Tunnel], default_relay: Option<&RelayUrl>) -> Result<()> {
    let resolve = |tunnel: &Tunnel| -> Result<GuestTunnel> {
        let Tunnel { tag, port, .. } = tunnel.clone();
        let server = tunnel.relay()?.or_else(|| default_relay.cloned()).ok_or_else(|| {
            invalid(format!("the tunnel {tag} names no ingress relay and there is no default; set --ingress-relay"))
        })?;
        Ok(GuestTunnel { tag, port, server })
    };
    if !tunnels.is_empty() {
        let file = GuestTunnels { tunnels: tunnels.iter().map(resolve).collect::<Result<_>>()? };
        config.add_file(&format!("{CONFIG_DIRECTORY}/{}", GuestTunnels::FILE_NAME), 0o644, json!(file).to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tunnel_needs_a_valid_relay() {
        let render = |server: Option<&str>, default: Option<RelayUrl>| -> Result<Vec<String>> {
            let mut config = CloudConfig::default();
            let tunnel = Tunnel { tag: "web".into(), port: 80, server: server.map(String::from) };
            configure(&mut config, &[tunnel], default.as_ref())?;
            let file = config.file("/etc/socialweb-guest-agent/tunnels.json").unwrap();
            let file: GuestTunnels = serde_json::from_str(file).unwrap();
            Ok(file.tunnels.iter().map(|tunnel| tunnel.server.to_string()).collect())
        };
        let default = || Some(RelayUrl::localhost(8080));
        assert_eq!(render(None, default()).unwrap(), ["http://localhost:8080"]);
        assert_eq!(render(Some("https://relay.test"), default()).unwrap(), ["https://relay.test"]);
        assert!(render(None, None).unwrap_err().message.contains("set --ingress-relay"));
        assert!(render(Some("http://relay.test"), default()).unwrap_err().message.contains("must use https"));
    }
}
