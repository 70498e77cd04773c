//! Gives the bidder a public URL, at which any HTTP client can fetch the keys that sign its VMs' workload tokens.

use super::ports::bind_preferred;
use anyhow::{Context, Result, ensure};
use atproto::{SigningKey, Url};
use ingress_relay::{Client, ClientOptions, RelayUrl};
use server_base::relay_exposure;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpListener;
use vault::Vault;

/// The name of the Exposure at an ingress relay.
pub(super) const EXPOSURE: &str = "bidder-public";

/// The way in which other hosts reach the bidder over HTTPS.
#[derive(Clone, Debug)]
pub enum PublicConfig {
    /// The bidder serves plain HTTP, behind the operator's TLS proxy.
    Listen {
        /// The address of the listener.
        address: SocketAddr,
        /// The URL of the proxy. A test network can do without it.
        url: Option<Url>,
    },
    /// An ingress relay forwards the requests, so the host needs no inbound port.
    Relay(RelayUrl),
}

impl PublicConfig {
    /// Fails if requesters would fetch the keys without TLS, unless the directory at `plc_url` is a test network's.
    pub(super) fn validate(&self, plc_url: &Url) -> Result<()> {
        let is_test_network = plc_url.scheme() == "http";
        match self {
            Self::Listen { url: Some(url), .. } => {
                ensure!(is_test_network || url.scheme() == "https", "--public-url must use https");
            }
            Self::Listen { address, url: None } => ensure!(
                is_test_network && !address.ip().is_unspecified(),
                "other hosts must reach --public-listen; pass the URL of its TLS proxy as --public-url"
            ),
            Self::Relay(relay) => ensure!(
                is_test_network || !relay.is_localhost(),
                "other hosts cannot reach an --ingress-relay on localhost; pass a public one"
            ),
        }
        Ok(())
    }
}

/// The public URL, and the listener at which its requests arrive.
pub(super) struct Public {
    pub(super) url: Url,
    pub(super) listener: TcpListener,
    pub(super) relay_client: Option<Client>,
}

impl Public {
    /// Binds the listener, without waiting for the network. For a free port, prefers and updates `last_port`.
    pub(super) async fn open(
        config: &PublicConfig,
        ingress_key: Option<SigningKey>,
        vault: &dyn Vault,
        last_port: &mut u16,
    ) -> Result<Self> {
        let (url, listener, relay_client) = match config {
            PublicConfig::Listen { address, url } => {
                let listener = match address.port() {
                    0 => bind_preferred(address.ip(), last_port)?,
                    _ => socket_handover::bind(*address).with_context(|| format!("cannot listen on {address}"))?,
                };
                let url = match url {
                    Some(url) => url.clone(),
                    None => format!("http://{}", listener.local_addr()?).parse()?,
                };
                (url, listener, None)
            }
            PublicConfig::Relay(relay) => {
                let listener = bind_preferred(Ipv4Addr::LOCALHOST.into(), last_port)?;
                let client = match ingress_key {
                    Some(key) => Client::start(ClientOptions::new(relay.clone(), key, listener.local_addr()?)),
                    None => relay_exposure::start(vault, EXPOSURE, relay.clone(), listener.local_addr()?).await?,
                };
                (client.url().clone(), listener, Some(client))
            }
        };
        tracing::info!("the bidder's public URL is {}", atproto::http::origin(&url));
        Ok(Self { url, listener, relay_client })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_network_does_without_tls() {
        let listen = |url: Option<&str>| PublicConfig::Listen {
            address: (Ipv4Addr::LOCALHOST, 8080).into(),
            url: url.map(|url| url.parse().unwrap()),
        };
        let [public_plc, test_plc]: [Url; 2] = ["https://plc.test", "http://plc.test"].map(|url| url.parse().unwrap());
        listen(Some("https://host.test")).validate(&public_plc).unwrap();
        for (config, expected) in [
            (listen(Some("http://host.test")), "must use https"),
            (listen(None), "as --public-url"),
            (PublicConfig::Relay("http://localhost:8080".parse().unwrap()), "pass a public one"),
        ] {
            config.validate(&test_plc).unwrap();
            let error = config.validate(&public_plc).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
