//! The rules under which a pipeline's own OpenID Connect token is exchanged for a token of an account.
//!
//! The audience of such a token is `ORIGIN/DID`. It names the gateway and the account, so no other gateway or account
//! accepts the token, and the pipeline needs no further setting.

pub(crate) mod selection;

use crate::service::Gateway;
use crate::{Error, ErrorKind, Result};
use atproto::http::{Request, append_path};
use atproto::{Did, HttpClient, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// An issuer such as GitHub signs tokens for all of its users, so a rule must pin one of these claims.
const IDENTIFYING_CLAIMS: [&str; 5] = ["repository", "repository_id", "project_path", "project_id", "sub"];
const MAX_CLAIMS: usize = 16;
const MAX_TEXT_BYTES: usize = 512;
const MAX_DOCUMENT_BYTES: usize = 64 << 10;
const CLOCK_SKEW_SECONDS: i64 = 60;

/// The tokens that a rule accepts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rule {
    /// The exact value of `iss`.
    issuer: String,
    /// The exact values of other claims.
    claims: BTreeMap<String, String>,
}

impl Rule {
    pub(crate) fn validate(&self) -> Result<()> {
        let is_issuer = |url: Url| matches!(url.scheme(), "http" | "https") && url.query().is_none();
        if self.issuer.len() > MAX_TEXT_BYTES || !self.issuer.parse().is_ok_and(is_issuer) {
            return Err(Error::invalid("the issuer must be a URL such as https://token.actions.githubusercontent.com"));
        }
        let is_text = |text: &String| (1..=MAX_TEXT_BYTES).contains(&text.len()) && !text.contains(char::is_control);
        if self.claims.len() > MAX_CLAIMS || !self.claims.iter().all(|(name, value)| is_text(name) && is_text(value)) {
            return Err(Error::invalid(format!(
                "a rule can have {MAX_CLAIMS} claims, whose names and values have 1 to {MAX_TEXT_BYTES} bytes"
            )));
        }
        if !IDENTIFYING_CLAIMS.iter().any(|name| self.claims.contains_key(*name)) {
            return Err(Error::invalid(format!(
                "the rule would accept every user of the issuer; pin one of the claims {}",
                IDENTIFYING_CLAIMS.join(", ")
            )));
        }
        Ok(())
    }

    pub(crate) fn matches(&self, claims: &Value) -> bool {
        let has_claim = |(name, expected): (&String, &String)| match &claims[name] {
            Value::String(text) => text == expected,
            value @ (Value::Bool(_) | Value::Number(_)) => {
                expected.parse::<Value>().is_ok_and(|parsed| parsed == *value)
            }
            _ => false,
        };
        claims["iss"] == self.issuer && self.claims.iter().all(has_claim)
    }

    /// Fetches the issuer's current keys. `http` refuses private addresses, because an account has chosen the URL.
    pub(crate) async fn fetch_keys(&self, http: &HttpClient) -> Result<Vec<jws::Key>> {
        let issuer: Url = self.issuer.parse().map_err(Error::internal)?;
        let document = fetch(http, append_path(&issuer, "/.well-known/openid-configuration")).await?;
        if document["issuer"] != self.issuer {
            return Err(unavailable("its discovery document names another issuer"));
        }
        let keys_url = document["jwks_uri"].as_str().and_then(|url| url.parse().ok());
        let keys_url = keys_url.ok_or_else(|| unavailable("its discovery document has no jwks_uri"))?;
        Ok(jws::parse_key_set(&fetch(http, keys_url).await?))
    }
}

async fn fetch(http: &HttpClient, url: Url) -> Result<Value> {
    let response = http.send(Request::get(url).max_response_bytes(MAX_DOCUMENT_BYTES)).await.map_err(unavailable)?;
    if !response.status.is_success() {
        return Err(unavailable(format!("it responded with {}", response.status)));
    }
    response.json().ok_or_else(|| unavailable("its response is not JSON"))
}

fn unavailable(cause: impl std::fmt::Display) -> Error {
    ErrorKind::ClusterUnavailable.with(format!("cannot read the keys of the issuer: {cause}"))
}

/// Checks that a token is valid at the Unix time `now`.
pub(crate) fn check_lifetime(claims: &Value, now: i64) -> Result<()> {
    let has_expired = claims["exp"].as_i64().is_none_or(|expiry| expiry <= now);
    let is_early = claims["nbf"].as_i64().is_some_and(|start| start > now + CLOCK_SKEW_SECONDS);
    if has_expired || is_early {
        return Err(ErrorKind::Unauthorized.with("the OIDC token has expired or is not valid yet; request a new one"));
    }
    Ok(())
}

impl Gateway {
    pub(crate) fn oidc_audience(&self, did: &Did) -> String {
        format!("{}/{did}", self.site.origin)
    }

    /// Returns the account that a token's audience names.
    pub(crate) fn oidc_account(&self, claims: &Value) -> Option<Did> {
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let prefix = format!("{}/", self.site.origin);
        audiences.iter().find_map(|audience| audience.as_str()?.strip_prefix(&prefix)?.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn rule(claims: Value) -> Rule {
        serde_json::from_value(json!({"issuer": "https://ci.test", "claims": claims})).unwrap()
    }

    #[test]
    fn a_rule_needs_the_issuer_and_every_claim() {
        let rule = rule(json!({"repository": "team/shop", "repository_id": "7"}));
        for (issuer, repository, id, expected) in [
            ("https://ci.test", "team/shop", json!(7), true),
            ("https://ci.test", "team/shop", json!("7"), true),
            ("https://ci.test", "team/shop", Value::Null, false),
            ("https://ci.test", "team/shop-fork", json!(7), false),
            ("https://ci.test.example", "team/shop", json!(7), false),
        ] {
            let claims = json!({"iss": issuer, "repository": repository, "repository_id": id});
            assert_eq!(rule.matches(&claims), expected, "{claims}");
        }
    }

    #[test]
    fn a_rule_must_identify_its_pipeline() {
        assert!(rule(json!({"ref": "main"})).validate().unwrap_err().to_string().contains("every user of the issuer"));
        assert!(rule(json!({"repository": ""})).validate().is_err());
        rule(json!({"project_path": "team/shop"})).validate().unwrap();
    }

    #[test]
    fn a_token_needs_an_expiry_in_the_future() {
        for (claims, is_valid) in [
            (json!({"exp": 1001, "nbf": 1060}), true),
            (json!({"exp": 1000}), false),
            (json!({"exp": 2000, "nbf": 1061}), false),
            (json!({}), false),
        ] {
            assert_eq!(check_lifetime(&claims, 1000).is_ok(), is_valid, "{claims}");
        }
    }
}
