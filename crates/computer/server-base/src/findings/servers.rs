//! Checks the servers through which a gateway, a bidder or a requester takes part in the market.

use super::{Checks, Finding, probe};
use anyhow::{Result, ensure};
use atproto::http::{Request, append_path, origin};
use atproto::{Resolver, Url};
use futures_util::future::join_all;
use http::StatusCode;
use market::{Network, Source};
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;

/// The path that iroh's clients probe.
const LINK_RELAY_PATH: &str = "/ping";
const XRPC_HEALTH_PATH: &str = "/xrpc/_health";
/// Without a filter, a Jetstream would send all records of the network.
const JETSTREAM_COLLECTION: &str = "com.publicdomainrelay.temp.market.rfp";
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

impl Checks {
    /// Adds the checks of each `--link-relay` and of `--link-discovery`.
    pub fn register_links(&self, link: &links::Options) {
        self.register_with("link-relay", link.clone(), |link| async move {
            let tls = probe::client_tls(Some(&link));
            let relays: Vec<_> = link.relays.iter().map(|url| check_link_relay(&tls, url)).collect();
            join_all(relays).await
        });
        self.register_with("link-discovery", link.clone(), |link| async move {
            check_link_discovery(&link).await.into_iter().collect()
        });
    }

    /// Adds the check of the ingress relay that `flag` names.
    pub fn register_ingress_relay(&self, flag: &'static str, relay: &ingress_relay::RelayUrl) {
        self.register_with(flag, relay.clone(), move |relay| async move {
            vec![check_ingress_relay(flag, &probe::client_tls(None), &relay).await]
        });
    }

    /// Adds the check of `--stun-server`.
    pub fn register_stun(&self, server: &str) {
        self.register_with("stun-server", server.to_owned(), |server| async move { vec![check_stun(&server).await] });
    }

    /// Adds the checks of each `--market-relay` and `--market-jetstream`.
    pub fn register_sources(&self, resolver: Resolver, relays: &[Url], jetstreams: &[Url]) {
        let sources = (resolver, relays.to_vec(), jetstreams.to_vec());
        self.register_with("market-relay", sources, |(resolver, relays, jetstreams)| async move {
            check_sources(resolver, &relays, &jetstreams).await
        });
    }
}

/// Checks a `--link-relay`.
pub async fn check_link_relay(tls: &Arc<ClientConfig>, url: &Url) -> Finding {
    check_relay("link-relay", tls, &append_path(url, LINK_RELAY_PATH)).await
}

/// Checks an ingress relay that `flag` names.
pub async fn check_ingress_relay(flag: &str, tls: &Arc<ClientConfig>, relay: &ingress_relay::RelayUrl) -> Finding {
    let url = relay.to_string().parse().expect("a relay is displayed as its URL");
    check_relay(flag, tls, &append_path(&url, XRPC_HEALTH_PATH)).await
}

async fn check_relay(flag: &str, tls: &Arc<ClientConfig>, url: &Url) -> Finding {
    let status = probe::get(tls, url).await.map(|response| response.status());
    judge(flag, url, status, &format!("start the relay and check its certificate, or correct --{flag}"))
}

/// Looks up an unused key at the `--link-discovery` of `link`, if it has one.
pub async fn check_link_discovery(link: &links::Options) -> Option<Finding> {
    let url = link.discovery.as_ref()?;
    let key = links::SecretKey::generate().public().to_z32();
    let lookup = async {
        let key_url = format!("{}/{key}", url.as_str().trim_end_matches('/')).parse()?;
        let status = probe::get(&probe::client_tls(Some(link)), &key_url).await?.status();
        ensure!(status == StatusCode::NOT_FOUND, "it responds to an unknown key with {status} instead of 404");
        Ok(())
    };
    Some(match lookup.await {
        Ok(()) => Finding::ok("link-discovery", format!("{} responds", origin(url))),
        Err(error) => {
            let message = format!("a lookup at {} fails: {error:#}", origin(url));
            Finding::error("link-discovery", message, "set --link-discovery to the URL of a pkarr server")
        }
    })
}

/// Asks a `--stun-server` for this host's address.
pub async fn check_stun(server: &str) -> Finding {
    let socket = data_channels::Socket::bind(None, Some(server)).await;
    match socket.ok().and_then(|socket| socket.public_address()) {
        Some(address) => Finding::ok("stun-server", format!("{server} sees this host at {}", address.ip())),
        // Clients and VMs on other hosts may still reach it.
        None => {
            let fix = "allow outbound UDP, or correct --stun-server";
            Finding::warning("stun-server", format!("{server} returns no address"), fix)
        }
    }
}

/// Checks each `--market-relay` and `--market-jetstream` with the party's own client, which refuses private addresses.
pub async fn check_sources(resolver: Resolver, relays: &[Url], jetstreams: &[Url]) -> Vec<Finding> {
    let network = Network::new(resolver, None);
    let relays: Vec<_> = relays.iter().map(|url| check_market_relay(&network, url)).collect();
    let jetstreams: Vec<_> = jetstreams.iter().map(|url| check_jetstream(&network, url)).collect();
    let (relays, jetstreams) = tokio::join!(join_all(relays), join_all(jetstreams));
    [relays, jetstreams].concat()
}

async fn check_market_relay(network: &Network, url: &Url) -> Finding {
    const CHECK: &str = "market-relay";
    let health = network.resolver().http().send(Request::get(append_path(url, XRPC_HEALTH_PATH)));
    let (listing, health) = tokio::join!(network.check_relay(url), health);
    let Err(error) = listing else { return Finding::ok(CHECK, format!("{} responds", origin(url))) };
    let status = health.map(|response| response.status).map_err(anyhow::Error::from);
    if !status.as_ref().is_ok_and(StatusCode::is_success) {
        return judge(CHECK, url, status, "correct --market-relay. A private address needs --atproto-allow-network");
    }
    let problem = if error.is_retryable() {
        format!("{} responds, but its list of bidders fails: {error}", origin(url))
    } else {
        format!("{} does not serve listReposByCollection, so it lists no bidders", origin(url))
    };
    let fix = "use a relay with a collection directory, or name the bidders with --market-bidder on the gateway";
    Finding::warning(CHECK, problem, fix)
}

async fn check_jetstream(network: &Network, url: &Url) -> Finding {
    const CHECK: &str = "market-jetstream";
    let source = Source::Jetstream(url.clone());
    let subscribe = async { Ok(network.record_changes(&source, &[JETSTREAM_COLLECTION]).await?) };
    match probe::within(SUBSCRIBE_TIMEOUT, subscribe).await {
        Ok(_) => Finding::ok(CHECK, format!("{} accepts a subscription", origin(url))),
        Err(error) => {
            let fix = "correct --market-jetstream. A private address needs --atproto-allow-network";
            Finding::error(CHECK, format!("cannot subscribe to {}: {error:#}", origin(url)), fix)
        }
    }
}

fn judge(check: &str, url: &Url, response: Result<StatusCode>, fix: &str) -> Finding {
    let url = origin(url);
    match response {
        Ok(status) if status.is_success() => Finding::ok(check, format!("{url} responds")),
        Ok(status) => Finding::error(check, format!("{url} responds with {status}"), fix),
        Err(error) => Finding::error(check, format!("{url} is unreachable: {error:#}"), fix),
    }
}
