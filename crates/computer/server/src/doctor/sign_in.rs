//! Checks the settings that decide whether users can sign in.

use super::Finding;
use crate::config::Config;
use atproto::{AtIdentifier, Url};
use doctor::oauth::{self, CHECK};
use gateway::Issuers;

/// Returns `None` for a gateway whose people sign in only through issuers. No atproto server needs to reach it.
fn https_url<'a>(config: &'a Config, issuers: &Issuers) -> Option<&'a Url> {
    let gateway = &config.gateway;
    let is_from_issuer = |account: &AtIdentifier| matches!(account, AtIdentifier::Did(did) if did.is_from_issuer());
    if issuers.has_rules() && !gateway.sign_in.has_policy() && gateway.sign_in.operators.iter().all(is_from_issuer) {
        return None;
    }
    gateway.public_url.as_ref().filter(|url| url.scheme() == "https")
}

pub(super) fn check_port(config: &Config, issuers: &Issuers) -> Option<Finding> {
    let port = https_url(config, issuers)?.port()?;
    let message = format!("--public-url has the port {port}, but atproto allows no port in an OAuth client ID");
    Some(Finding::error(
        CHECK,
        message,
        "serve the gateway on port 443, or forward that port and leave it out of --public-url",
    ))
}

pub(super) async fn check_metadata(config: &Config, issuers: &Issuers) -> Vec<Finding> {
    let Some(public_url) = https_url(config, issuers) else { return Vec::new() };
    oauth::check_metadata(&super::client_tls(config), public_url).await
}
