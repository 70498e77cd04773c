//! Serves tunnels to ports of the VM, through ingress relays and over WebRTC.

mod webrtc;

use crate::{Agent, files, reporter};
use atproto::{Curve, SigningKey};
use ingress_relay::{Client, ClientOptions};
use market_protocol::tunnels::{Config, Tunnel};
use runtime::BoxError;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use tokio::task::JoinSet;

/// Holds one key per tunnel. The key determines the URL, and the VM can report only one URL per tag.
const KEY_DIRECTORY: &str = "/var/lib/socialweb-guest-agent/tunnels";

/// Serves the tunnels until the agent stops. An invalid tunnel does not affect the others.
pub(crate) async fn run(agent: Agent, config: Config) -> Result<(), BoxError> {
    let mut tasks = JoinSet::new();
    let mut webrtc_ports = BTreeMap::new();
    for tunnel in config.tunnels {
        if let Err(error) = tunnel.validate() {
            tracing::error!(%error, "ignoring a tunnel");
            continue;
        }
        let Tunnel { tag, port, server, .. } = tunnel;
        let Some(server) = server else {
            webrtc_ports.insert(tag, port);
            continue;
        };
        let agent = agent.clone();
        tasks.spawn(async move {
            if let Err(error) = publish(agent, &tag, port, &server).await {
                tracing::error!(tag, %error, "a tunnel has failed");
            }
        });
    }
    webrtc::run(&agent, &webrtc_ports).await?;
    tasks.join_all().await;
    Ok(())
}

/// Publishes an HTTP port through the ingress relay `server`, and reports its URL. `tag` is a DNS label.
async fn publish(agent: Agent, tag: &str, port: u16, server: &str) -> Result<(), BoxError> {
    let key = load_or_create_key(&agent.path(KEY_DIRECTORY).join(format!("{tag}.key")))?;
    let mut options = ClientOptions::new(server.parse()?, key, (Ipv4Addr::LOCALHOST, port).into());
    options.localhost = agent.control_plane().address().ip();
    let client = Client::start(options);

    // The URL is reported only once it works.
    let url = atproto::http::origin(client.registered().await);
    match reporter::report_url(&agent, tag, &url).await {
        Ok(()) => tracing::info!(tag, url, "reported a tunnel's URL"),
        Err(error) => tracing::error!(tag, url, %error, "cannot report a tunnel's URL"),
    }
    std::future::pending().await
}

fn load_or_create_key(path: &Path) -> Result<SigningKey, BoxError> {
    if !path.exists() {
        files::write_with_parents(path, json!(SigningKey::generate(Curve::K256)).to_string().as_bytes())?;
    }
    files::read_json(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_keeps_its_own_key() {
        let directory = tempfile::tempdir().unwrap();
        let key = |name: &str| load_or_create_key(&directory.path().join("tunnels").join(name)).unwrap().public_key();
        assert_eq!(key("web.key"), key("web.key"));
        assert_ne!(key("web.key"), key("api.key"));
    }
}
