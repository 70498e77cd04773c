//! Publishes ports of a rented VM through opentunnel servers.
//!
//! The user data has one systemd unit for each tunnel, and the bidder supplies the client. A bidder without one declines
//! such user data, so the contract needs no guest feature.

use crate::{Options, Rentals, Request, Result, Tunnel, user_data};
use futures_util::future::join_all;
use ingress_relay::RelayUrl;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::opentunnel::{DEFAULT_SERVER, UNIT_PREFIX};
use serde_json::Value;
use std::time::Duration;

const SCRIPT_PATH: &str = "/usr/local/lib/publish-port.sh";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DOCUMENT_BYTES: usize = 4 << 10;

/// Adds the units. They start before the user's commands, because a certificate can take minutes.
pub(crate) fn configure(config: &mut CloudConfig, request: &Request) -> Result<()> {
    for tunnel in &request.opentunnels {
        let Tunnel { tag, port, .. } = tunnel;
        let server = tunnel.opentunnel_server()?;
        // Other bidders ignore a unit whose name continues with `report-`, as a tag could.
        let name = format!("{UNIT_PREFIX}https-{tag}.service");
        let unit = format!(
            "[Unit]
Description=Publish port {port} through opentunnel
Wants=network-online.target setup-guest-binaries.service
After=network-online.target setup-guest-binaries.service
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/sh {SCRIPT_PATH} {tag} {port} {server}
Restart=always
RestartSec=15
"
        );
        config.add_file(SCRIPT_PATH, 0o755, include_str!("opentunnel/publish-port.sh"));
        user_data::add_service(config, &name, &unit);
        config.prepend_command(&["systemctl", "start", "--no-block", &name]);
    }
    Ok(())
}

/// Moves the tunnels that name no server to opentunnel, if that is the requester's default.
pub(crate) fn apply_default(request: &mut Request, options: &Options) {
    if options.default_to_opentunnel {
        request.opentunnels.extend(request.tunnels.extract_if(.., |tunnel| tunnel.server.is_none()));
    }
}

impl Rentals {
    /// Moves to [`Request::tunnels`] each opentunnel that names an ingress relay, or that names no server while this
    /// requester defaults to its relay. Existing Infra objects get their URLs in these two ways.
    pub async fn reassign_relay_tunnels(&self, request: &mut Request) {
        let tunnels = std::mem::take(&mut request.opentunnels);
        let results = join_all(tunnels.iter().map(|tunnel| self.leads_to_relay(tunnel))).await;
        for (tunnel, leads_to_relay) in tunnels.into_iter().zip(results) {
            if leads_to_relay {
                request.tunnels.push(tunnel);
            } else {
                request.opentunnels.push(tunnel);
            }
        }
    }

    async fn leads_to_relay(&self, tunnel: &Tunnel) -> bool {
        let own_relay = self.options().ingress_relay.as_ref();
        match tunnel.relay() {
            Ok(None) => own_relay.is_some() && !self.options().default_to_opentunnel,
            Ok(Some(url)) if Some(&url) == own_relay => true,
            Ok(Some(url)) => url.to_string() != DEFAULT_SERVER && self.has_relay_document(&url).await,
            Err(_) => false,
        }
    }

    /// Returns whether the server answers with the DID document of an ingress relay. The address guard applies.
    async fn has_relay_document(&self, server: &RelayUrl) -> bool {
        let Ok(url) = format!("{server}/.well-known/did.json").parse() else { return false };
        let request = atproto::http::Request::get(url).max_response_bytes(MAX_DOCUMENT_BYTES);
        let response = self.contracts().network().resolver().http().send(request);
        let Ok(Ok(response)) = tokio::time::timeout(PROBE_TIMEOUT, response).await else { return false };
        let document: Value = response.json().unwrap_or_default();
        document["service"].as_array().into_iter().flatten().any(|service| service["type"] == "XrpcRelay")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_default_applies_only_to_tunnels_without_a_server() {
        let tunnels = json!([{"tag": "web", "port": 80}, {"tag": "api", "port": 81, "server": "https://relay.test"}]);
        let mut request: Request = serde_json::from_value(json!({"name": "vm", "tunnels": tunnels})).unwrap();
        apply_default(&mut request, &Options::default());
        assert!(request.opentunnels.is_empty());
        apply_default(&mut request, &Options { default_to_opentunnel: true, ..Options::default() });
        assert_eq!(json!(request.opentunnels), json!([tunnels[0]]));
        assert_eq!(json!(request.tunnels), json!([tunnels[1]]));
    }

    #[test]
    fn a_tunnel_is_a_unit_that_any_bidder_may_serve() {
        let fields = json!({"name": "vm", "opentunnels": [{"tag": "web", "port": 80}]});
        let request: Request = serde_json::from_value(fields).unwrap();
        let mut config = CloudConfig::default();
        crate::tunnels::configure(&mut config, &request, None).unwrap();
        let unit = config.file("/etc/systemd/system/guest-tunnel-https-web.service").unwrap();
        assert!(unit.contains(" web 80 https://opentunnel.xyz\n"), "{unit}");
        assert!(!config.has_file("/etc/socialweb-guest-agent/tunnels.json"));

        let spec = crate::spec::build(&request, "vm-1", config.render()).unwrap();
        assert_eq!(spec.address_tags, ["web"]);
        assert!(spec.guest_features.is_empty());
        assert!(!json!(crate::stored::annotations(&request)).to_string().contains("opentunnels"));
    }
}
