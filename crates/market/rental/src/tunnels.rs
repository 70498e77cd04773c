//! Configures the tunnels of a rented VM, and negotiates the connections of its WebRTC tunnels.

use crate::signalling::{Signalling, ended};
use crate::{ErrorKind, Rentals, Request, Result, Tunnel, invalid};
use ingress_relay::RelayUrl;
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_events::Topic;
use market_protocol::guest_features::GuestFeature;
use market_protocol::requester::Spec;
use market_protocol::terminal::{MAX_SDP_BYTES, Offer};
use market_protocol::tunnels::{self, CONFIG_FILE_NAME};
use serde_json::json;

/// A DNS name and a port.
const MAX_STUN_SERVER_BYTES: usize = 260;

/// Adds the file from which the guest agent starts its tunnels, and the units for opentunnel.
pub(crate) fn configure(config: &mut CloudConfig, request: &Request, default_relay: Option<&RelayUrl>) -> Result<()> {
    let mut file = tunnels::Config::default();
    for tunnel in &request.tunnels {
        let Tunnel { tag, port, .. } = tunnel.clone();
        let server = tunnel.relay()?.or_else(|| default_relay.cloned()).ok_or_else(|| {
            invalid(format!(
                "the tunnel {tag} names no ingress relay and there is no default; name one (CLI: set \
                 --ingress-relay), or use the transport opentunnel"
            ))
        })?;
        file.tunnels.push(tunnels::Tunnel::new(tag, port, Some(server.to_string())));
    }
    file.tunnels.extend(request.webrtc_entries());
    if !file.tunnels.is_empty() {
        config.add_file(&format!("{CONFIG_DIRECTORY}/{CONFIG_FILE_NAME}"), 0o644, json!(file).to_string());
    }
    crate::opentunnel::configure(config, request)
}

/// Makes the contract poll for the tunnels' reports, and exclude the bidders that cannot serve them.
pub(crate) fn extend_spec(request: &Request, spec: &mut Spec) {
    spec.address_tags.extend(request.tunnel_tags().cloned());
    spec.guest_topics.extend(request.webrtc_tunnels.iter().map(|tunnel| Topic::public_key(&tunnel.tag)));
    if !request.tunnels.is_empty() {
        spec.guest_features.push(GuestFeature::IngressTunnel);
    }
    if !request.webrtc_tunnels.is_empty() {
        spec.guest_features.push(GuestFeature::WebrtcTunnel);
    }
}

impl Rentals {
    /// Sends a WebRTC offer for the tunnel `tag` to the VM, and returns the session description of its answer.
    ///
    /// The offer must hold all candidates. Each data channel with the label `tag` is then one TCP connection to the
    /// tunnel's port. `stun_server` is the `HOST:PORT` at which the VM learns its public address, and defaults to that
    /// of the options. The caller has checked that the user owns the rental.
    pub async fn connect_tunnel(
        &self,
        id: &str,
        tag: &str,
        sdp: String,
        stun_server: Option<String>,
    ) -> Result<String> {
        let rental = self.by_id(id).ok_or_else(ended)?;
        rental.check_webrtc_tunnel(tag)?;
        if !(1..=MAX_SDP_BYTES).contains(&sdp.len()) {
            return Err(invalid(format!("the offer must be a session description of up to {MAX_SDP_BYTES} bytes")));
        }
        if stun_server.as_ref().is_some_and(|server| server.len() > MAX_STUN_SERVER_BYTES) {
            return Err(invalid("the STUN server must be a host and a port"));
        }
        let signalling = Signalling::new(self.clone(), rental, tag)?;
        let no_key =
            format!("the VM has not started the tunnel {tag}; check that socialweb-guest-agent is running in it");
        let announcement = signalling.announcement(&no_key).await?;
        let stun_server = stun_server.or_else(|| self.options().stun_server.clone());
        signalling.send(&announcement.key, Offer { sdp, stun_server, ..Offer::default() }).await?;
        let answer = signalling.answer(&announcement).await?;
        if answer.sdp.is_empty() {
            return Err(ErrorKind::Unavailable.error("the VM's answer has no session description"));
        }
        Ok(answer.sdp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WebRtcTunnel;

    const PATH: &str = "/etc/socialweb-guest-agent/tunnels.json";

    #[test]
    fn each_tunnel_needs_a_valid_relay() {
        let render = |server: Option<&str>, default: Option<RelayUrl>| -> Result<Vec<String>> {
            let (mut config, mut request) = (CloudConfig::default(), Request::new("vm"));
            request.tunnels.push(Tunnel { tag: "web".into(), port: 80, server: server.map(String::from) });
            configure(&mut config, &request, default.as_ref())?;
            let file = tunnels::Config::parse(config.file(PATH).unwrap()).unwrap();
            Ok(file.tunnels.into_iter().filter_map(|tunnel| tunnel.server).collect())
        };
        let default = || Some(RelayUrl::localhost(8080));
        assert_eq!(render(None, default()).unwrap(), ["http://localhost:8080"]);
        assert_eq!(render(Some("https://relay.test"), default()).unwrap(), ["https://relay.test"]);
        assert!(render(None, None).unwrap_err().message.contains("set --ingress-relay"));
        assert!(render(Some("http://relay.test"), default()).unwrap_err().message.contains("must use https"));
    }

    #[test]
    fn a_webrtc_tunnel_has_only_a_tag_and_a_port() {
        let (mut config, mut request) = (CloudConfig::default(), Request::new("vm"));
        request.webrtc_tunnels.push(WebRtcTunnel::new("ssh", 22));
        configure(&mut config, &request, Some(&RelayUrl::localhost(8080))).unwrap();
        let file: serde_json::Value = serde_json::from_str(config.file(PATH).unwrap()).unwrap();
        assert_eq!(file, json!({"tunnels": [{"tag": "ssh", "port": 22}]}));
    }

    #[test]
    fn the_winner_must_have_the_requested_features() {
        let tunnels = json!([{"tag": "web", "port": 80}]);
        for (fields, expected) in [
            (json!({}), vec![]),
            (json!({"tunnels": tunnels}), vec![GuestFeature::IngressTunnel]),
            (json!({"webrtcTunnels": tunnels}), vec![GuestFeature::WebrtcTunnel]),
            (json!({"terminal": true}), vec![GuestFeature::Terminal]),
            (json!({"terminal": true, "labels": {rental_client::OPTIONAL_TERMINAL_LABEL: ""}}), vec![]),
        ] {
            let request: Request = serde_json::from_value(fields).unwrap();
            assert_eq!(crate::spec::build(&request, "vm-1", String::new()).unwrap().guest_features, expected);
        }
    }
}
