//! Registry authentication: challenges, token requests and `Authorization` headers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use serde::Deserialize;

const MAX_SCOPES: usize = 8;

/// An authentication challenge from a registry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String>, scopes: Vec<String> },
}

/// Parses the `WWW-Authenticate` headers, and prefers a bearer challenge to a basic one.
pub(super) fn preferred_challenge(headers: &HeaderMap) -> Option<Challenge> {
    let values = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    values.filter_map(parse_challenge).max_by_key(|challenge| matches!(challenge, Challenge::Bearer { .. }))
}

fn parse_challenge(value: &str) -> Option<Challenge> {
    let (scheme, rest) = value.trim().split_once(' ').unwrap_or((value.trim(), ""));
    if scheme.eq_ignore_ascii_case("basic") {
        return Some(Challenge::Basic);
    }
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    let (mut realm, mut service) = (None, None);
    let mut scopes = Vec::new();
    let mut rest = rest;
    while let Some((name, after)) = rest.split_once('=') {
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => after.split_once(',').map_or((after, ""), |(value, after)| (value, after)),
        };
        match name.trim().trim_start_matches(',').trim() {
            "realm" => realm = Some(value.to_owned()),
            "service" => service = Some(value.to_owned()),
            "scope" => scopes = value.split_whitespace().take(MAX_SCOPES).map(str::to_owned).collect(),
            _ => {}
        }
        rest = after.trim_start_matches([',', ' ']);
    }
    Some(Challenge::Bearer { realm: realm?, service, scopes })
}

/// Builds the URL that issues a token for these scopes.
pub(super) fn token_url(realm: &str, service: Option<&str>, scopes: &[String]) -> String {
    let scopes = scopes.iter().map(|scope| format!("scope={}", escape(scope)));
    let parameters: Vec<String> = scopes.chain(service.map(|service| format!("service={}", escape(service)))).collect();
    format!("{realm}{}{}", if realm.contains('?') { '&' } else { '?' }, parameters.join("&"))
}

/// Percent-encodes a value in a query.
fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:/".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

/// Extracts the bearer token from a token service's response.
pub(super) fn parse_token_response(body: &[u8]) -> Option<HeaderValue> {
    #[derive(Deserialize)]
    struct TokenResponse {
        token: Option<String>,
        access_token: Option<String>,
    }
    let response: TokenResponse = serde_json::from_slice(body).ok()?;
    bearer_header(&response.token.or(response.access_token)?)
}

/// Builds an `Authorization` header for a bearer token.
pub(super) fn bearer_header(token: &str) -> Option<HeaderValue> {
    sensitive_header(&format!("Bearer {token}"))
}

/// Builds an `Authorization` header for a user name and password.
pub(super) fn basic_header(username: &str, password: &str) -> Option<HeaderValue> {
    sensitive_header(&format!("Basic {}", STANDARD.encode(format!("{username}:{password}"))))
}

fn sensitive_header(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read() {
        let read = |values: &[&'static str]| {
            let values = values.iter().map(|value| (header::WWW_AUTHENTICATE, HeaderValue::from_static(value)));
            preferred_challenge(&values.collect::<HeaderMap>())
        };
        let bearer = |realm: &str, service: Option<&str>, scopes: &[&str]| {
            let scopes = scopes.iter().map(|scope| (*scope).to_owned()).collect();
            Some(Challenge::Bearer { realm: realm.into(), service: service.map(str::to_owned), scopes })
        };
        assert_eq!(read(&["Basic realm=\"x\""]), Some(Challenge::Basic));
        assert_eq!(
            read(&["bearer realm=\"https://a/b\", service=\"c, d\",scope=\"e:pull,push f\""]),
            bearer("https://a/b", Some("c, d"), &["e:pull,push", "f"])
        );
        assert_eq!(read(&["Basic realm=x", "Bearer realm=https://a"]), bearer("https://a", None, &[]));
        assert_eq!(read(&["Bearer service=\"x\""]), None);
        assert_eq!(read(&["Bearer realm=\"x"]), None);
        assert_eq!(read(&[]), None);
        let scopes = ["repository:d/e:pull", "f&g=h"].map(str::to_owned);
        assert_eq!(
            token_url("https://a/t", Some("b c"), &scopes),
            "https://a/t?scope=repository:d/e:pull&scope=f%26g%3Dh&service=b%20c"
        );
    }
}
