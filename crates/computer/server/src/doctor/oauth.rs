//! Checks that users' servers can fetch the gateway's OAuth client metadata, as they do at each sign-in.

use super::{Finding, probe};
use crate::config::Config;
use atproto::{AtIdentifier, Url};
use gateway::Issuers;
use http::StatusCode;
use serde_json::Value;

const CHECK: &str = "oauth";
const METADATA_PATH: &str = "/oauth-client-metadata.json";

/// Returns `None` for a gateway whose people sign in only through issuers. No atproto server needs to reach it.
fn https_url<'a>(config: &'a Config, issuers: &Issuers) -> Option<&'a Url> {
    let gateway = config.gateway.as_ref()?;
    let is_from_issuer = |account: &AtIdentifier| matches!(account, AtIdentifier::Did(did) if did.is_from_issuer());
    if issuers.has_rules() && !gateway.has_sign_in_policy() && gateway.operators.iter().all(is_from_issuer) {
        return None;
    }
    gateway.public_url.as_ref().filter(|url| url.scheme() == "https")
}

/// Finds the settings that prevent every user from signing in.
pub(super) fn check_settings(config: &Config, issuers: &Issuers) -> Vec<Finding> {
    let admits_nobody =
        config.gateway.as_ref().is_some_and(crate::config::GatewayConfig::admits_nobody) && !issuers.has_rules();
    let fix = "pass --allow-account, --allow-vouched-by, --allow-anyone or --issuers-file";
    let policy = admits_nobody.then(|| Finding::warning(CHECK, "no account can sign in", fix));
    check_port(config, issuers).into_iter().chain(policy).collect()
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
    let url = atproto::http::append_path(public_url, METADATA_PATH);
    let finding = match probe::get(&super::client_tls(config), &url).await {
        Ok(response) => judge(url.as_str(), response.status(), response.body()),
        Err(error) => Finding::error(
            CHECK,
            format!("users' servers cannot fetch {url}: {error:#}"),
            "fix the findings about DNS, ports and certificates. The certificate must come from a publicly trusted CA, \
             with its intermediate certificates",
        ),
    };
    vec![finding]
}

fn judge(url: &str, status: StatusCode, body: &[u8]) -> Finding {
    let metadata = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let problem = match metadata["client_id"].as_str() {
        _ if status != StatusCode::OK => format!("responds with {status}"),
        Some(client_id) if client_id == url => {
            return Finding::ok(CHECK, format!("{url} is served with a trusted certificate"));
        }
        Some(_) => "has the metadata of another client".to_owned(),
        None => "is not OAuth client metadata".to_owned(),
    };
    let fix = "point the name at this server. A proxy must pass this path on unchanged, and keep the Host header";
    Finding::error(CHECK, format!("{url} {problem}"), fix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_must_name_its_own_url() {
        for (status, body, expected) in [
            (200, r#"{"client_id": "https://a.test/m"}"#, "is served"),
            (200, r#"{"client_id": "https://b.test/m"}"#, "another client"),
            (200, "<html>", "is not OAuth client metadata"),
            (421, r#"{"client_id": "https://a.test/m"}"#, "responds with 421"),
        ] {
            let finding = judge("https://a.test/m", StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert!(finding.message.contains(expected), "{finding:?}");
            assert_eq!(finding.fix.is_none(), expected == "is served");
        }
    }
}
