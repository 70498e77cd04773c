//! The state that the features of the guest agent share.

use crate::events::SharedConnection;
use crate::loopback::Forwarders;
use crate::{ControlPlane, files};
use links::{Endpoint, RelayUrl, SecretKey};
use market_protocol::bidder::guest::{BIDDER_CONFIG_PATH, BidderConfig};
use runtime::BoxError;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The guest's configuration and its session with the bidder. Clones share the session.
#[derive(Clone)]
pub struct Agent {
    root: Arc<Path>,
    config: Arc<BidderConfig>,
    control_plane: Arc<ControlPlane>,
    pub(crate) event_connection: SharedConnection,
}

impl Agent {
    /// Reads the configuration of the guest whose file system is at `root`, which is `/` except in tests.
    pub fn open(root: &Path) -> Result<Self, BoxError> {
        let config: Arc<BidderConfig> = Arc::new(files::read_json(&files::under(root, BIDDER_CONFIG_PATH))?);
        let control_plane = Arc::new(ControlPlane::new(root, config.clone())?);
        Ok(Self { root: root.into(), config, control_plane, event_connection: SharedConnection::default() })
    }

    /// Returns the location of the guest's file with the absolute path `path`.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        files::under(&self.root, path)
    }

    /// Returns the content of `bidder.json`.
    pub fn config(&self) -> &BidderConfig {
        &self.config
    }

    /// Returns the client for the guest control plane.
    pub fn control_plane(&self) -> &ControlPlane {
        &self.control_plane
    }

    /// Binds a link endpoint that peers reach through the bidder's link relays. It contacts no default server.
    ///
    /// `peer_relays` are the link relays in the tickets that the endpoint will dial. Keep the forwarders for as long as
    /// the endpoint: they make link relays on the host's loopback interface reachable.
    pub(crate) async fn bind_link(
        &self,
        key: SecretKey,
        udp: links::Udp,
        peer_relays: &[RelayUrl],
    ) -> Result<(Endpoint, Forwarders), BoxError> {
        let relays = self.link_relays()?;
        let forwarders = self.forward_loopback(relays.iter().chain(peer_relays).map(|relay| &**relay));
        let relay_ca_pem = self.config.link_relay_ca_pem.clone();
        let discovery = self.config.link_discovery.clone();
        let options = links::Options { relays, relay_ca_pem, discovery, udp, ..Default::default() };
        let endpoint = Endpoint::bind(key, options).await?;
        Ok((endpoint, forwarders))
    }

    /// Makes each URL that names the loopback interface lead to the host's, until the result is dropped. The host still
    /// decides which of its ports the guest may reach.
    pub fn forward_loopback<'a>(&self, urls: impl IntoIterator<Item = &'a atproto::Url>) -> Forwarders {
        Forwarders::start(self.control_plane.address().ip(), crate::loopback::ports(urls))
    }

    pub(crate) fn link_relays(&self) -> Result<Vec<RelayUrl>, BoxError> {
        let parse = |url: &String| url.parse().map_err(|_| format!("{BIDDER_CONFIG_PATH}: invalid link relay {url:?}"));
        Ok(self.config.link_relays.iter().map(parse).collect::<Result<_, _>>()?)
    }
}
