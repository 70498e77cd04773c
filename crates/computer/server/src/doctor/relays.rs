//! Checks that the link relays, the ingress relay and the market's servers respond at their URLs.

use super::Finding;
use crate::config::Config;
use atproto::{HttpClient, Resolver};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use server_base::findings::servers;

const OWN_RELAY_FIX: &str = "fix the findings about DNS, ports and certificates; this server runs the relay itself";

/// Whether the relays in this process are checked too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    External,
}

pub(super) async fn check(config: &Config, scope: Scope) -> Vec<Finding> {
    let tls = super::client_tls(config);
    let mut relays = Vec::new();
    for url in config.link.iter().flat_map(|link| &link.relays) {
        relays.push((servers::check_link_relay(&tls, url).boxed(), config.relays.link.as_ref() == Some(url)));
    }
    if let Some(relay) = &config.renting.ingress_relay {
        let check = servers::check_ingress_relay("ingress-relay", &tls, relay);
        relays.push((check.boxed(), config.relays.ingress.is_some()));
    }
    relays.retain(|(_, is_own)| scope == Scope::All || !is_own);
    let mut checks = Vec::new();
    for (check, is_own) in relays {
        checks.push(async move {
            let mut finding = check.await;
            if is_own && finding.fix.is_some() {
                finding.fix = Some(OWN_RELAY_FIX.to_owned());
            }
            finding
        });
    }
    join_all(checks).await
}

pub(super) async fn check_market(config: &Config) -> Vec<Finding> {
    let gateway = &config.gateway;
    let resolver = Resolver::new(HttpClient::new(gateway.http.clone()), gateway.resolver.clone());
    let mut relays = config.renting.sources.relays.clone();
    relays.retain(|url| Some(url) != config.own_atproto_relay());
    servers::check_sources(resolver, &relays, &config.renting.sources.jetstreams).await
}

pub(super) async fn check_link_discovery(config: &Config) -> Vec<Finding> {
    let Some(link) = &config.link else { return Vec::new() };
    servers::check_link_discovery(link).await.into_iter().collect()
}

pub(super) async fn check_stun(config: &Config) -> Vec<Finding> {
    let Some(server) = &config.renting.stun_server else { return Vec::new() };
    vec![servers::check_stun(server).await]
}
