//! Checks that users' servers can fetch the gateway's OAuth client metadata, as they do at each sign-in.

use super::{Finding, probe};
use atproto::Url;
use http::StatusCode;
use serde_json::Value;
use std::sync::Arc;

/// The name of the check.
pub const CHECK: &str = "oauth";
const METADATA_PATH: &str = "/oauth-client-metadata.json";

/// Fetches the metadata from the gateway at `public_url`.
pub async fn check_metadata(tls: &Arc<rustls::ClientConfig>, public_url: &Url) -> Vec<Finding> {
    let url = atproto::http::append_path(public_url, METADATA_PATH);
    let finding = match probe::get(tls, &url).await {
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
