//! Checks that the link relays, the ingress relay and the market's servers respond at their URLs.

use super::{Finding, probe};
use crate::config::Config;
use atproto::http::{Request, append_path, origin};
use atproto::{HttpClient, Resolver, Url};
use futures_util::future::join_all;
use http::StatusCode;

/// The path that iroh's clients probe.
const LINK_RELAY_PATH: &str = "/ping";
const XRPC_HEALTH_PATH: &str = "/xrpc/_health";

/// Whether the relays in this process are checked too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    External,
}

pub(super) async fn check(config: &Config, scope: Scope) -> Vec<Finding> {
    let mut relays = Vec::new();
    for url in config.link.iter().flat_map(|link| &link.relays) {
        relays.push(("link-relay", Url::clone(url), LINK_RELAY_PATH, config.relays.link.as_ref() == Some(url)));
    }
    if let Some(url) = config.renting.ingress_relay.as_ref().and_then(|url| url.to_string().parse().ok()) {
        relays.push(("ingress-relay", url, XRPC_HEALTH_PATH, config.relays.ingress.is_some()));
    }
    relays.retain(|(.., is_own)| scope == Scope::All || !is_own);
    let tls = super::client_tls(config);
    let mut checks = Vec::new();
    for (flag, url, path, is_own) in relays {
        let tls = tls.clone();
        checks.push(async move {
            let status = probe::get(&tls, &append_path(&url, path)).await.map(|response| response.status());
            let fix = if is_own {
                "fix the findings about DNS, ports and certificates; this server runs the relay itself".to_owned()
            } else {
                format!("start the relay and check its certificate, or correct --{flag}")
            };
            judge(flag, &url, status.map_err(|error| format!("{error:#}")), &fix)
        });
    }
    join_all(checks).await
}

/// Uses the gateway's own client, which refuses private addresses.
pub(super) async fn check_market(config: &Config) -> Vec<Finding> {
    let Some(gateway) = &config.gateway else { return Vec::new() };
    let client = HttpClient::new(gateway.http.clone());
    let mut checks = Vec::new();
    let mut relays = config.renting.relays.clone();
    relays.retain(|url| Some(url) != config.own_atproto_relay());
    for url in relays {
        let client = client.clone();
        let network = market::Network::new(Resolver::new(client.clone(), gateway.resolver.clone()), None);
        checks.push(async move {
            let response = client.send(Request::get(append_path(&url, XRPC_HEALTH_PATH))).await;
            let status = response.map(|response| response.status).map_err(|error| runtime::error_chain(&error));
            if status.as_ref().is_ok_and(StatusCode::is_success)
                && network.check_relay(&url).await.is_err_and(|error| !error.is_retryable())
            {
                let problem = format!("{} does not serve listReposByCollection, so it lists no bidders", origin(&url));
                let fix = "use a relay with a collection directory, or name the bidders with --market-bidder";
                return Finding::warning("market-relay", problem, fix);
            }
            judge(
                "market-relay",
                &url,
                status,
                "correct --market-relay. A private address needs --atproto-allow-network",
            )
        });
    }
    join_all(checks).await
}

fn judge(check: &str, url: &Url, response: Result<StatusCode, String>, fix: &str) -> Finding {
    let url = origin(url);
    match response {
        Ok(status) if status.is_success() => Finding::ok(check, format!("{url} responds")),
        Ok(status) => Finding::error(check, format!("{url} responds with {status}"), fix),
        Err(reason) => Finding::error(check, format!("{url} is unreachable: {reason}"), fix),
    }
}
