//! The address of an ingress relay, and the names that derive from it.

use atproto::PublicKey;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use url::Url;

/// A DNS name has at most 253 bytes, of which a subscriber's label and its dot need 58.
const MAX_DOMAIN_BYTES: usize = 195;

/// The origin of a relay, such as `https://relay.example`. It is all that a client or a guest needs to reach one.
///
/// The host is a DNS name, because subscribers get its subdomains. Plain HTTP is limited to `localhost` names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RelayUrl(Url);

/// A text is not a valid [`RelayUrl`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the URL of an ingress relay {0}, as in https://relay.example or http://localhost:8080")]
pub struct InvalidRelayUrl(&'static str);

impl RelayUrl {
    /// Returns the URL of a development relay on this host.
    pub fn localhost(port: u16) -> Self {
        format!("http://localhost:{port}").parse().expect("the URL is valid with any port")
    }

    /// Returns the host name.
    pub fn domain(&self) -> &str {
        self.0.domain().unwrap_or_default()
    }

    /// Returns the port, or the scheme's default.
    pub fn port(&self) -> u16 {
        self.0.port_or_known_default().unwrap_or_default()
    }

    /// Returns whether the scheme is `https`.
    pub fn is_https(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Returns whether the host is `localhost` or one of its subdomains.
    pub fn is_localhost(&self) -> bool {
        self.domain().rsplit('.').next() == Some("localhost")
    }

    /// Returns the URL at which the relay serves the subscriber with this key.
    pub fn public_url(&self, key: &PublicKey) -> Url {
        let url = format!("{}://{}.{}", self.scheme(), subdomain(key), self.authority());
        url.parse().expect("a subdomain consists of letters, digits and hyphens")
    }

    /// Returns `http` or `https`.
    pub fn scheme(&self) -> &str {
        self.0.scheme()
    }

    /// Returns the host, and the port unless it is the default.
    pub fn authority(&self) -> &str {
        self.0.authority()
    }

    /// Returns the relay's DID, which is the audience of the subscribers' tokens.
    pub fn did(&self) -> String {
        format!("did:web:{}", self.domain())
    }

    /// Returns this URL with another port.
    pub fn with_port(mut self, port: u16) -> Self {
        self.0.set_port(Some(port)).expect("an HTTP URL can have a port");
        self
    }
}

/// Returns the DNS label of a subscriber.
pub fn subdomain(key: &PublicKey) -> String {
    key.to_string().to_ascii_lowercase().replace(':', "-")
}

impl FromStr for RelayUrl {
    type Err = InvalidRelayUrl;

    fn from_str(text: &str) -> Result<Self, InvalidRelayUrl> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let relay = Self(url.ok_or(InvalidRelayUrl("must be an HTTP or HTTPS URL"))?);
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
        if relay.domain().len() > MAX_DOMAIN_BYTES || !relay.domain().split('.').all(is_label) {
            Err(InvalidRelayUrl("must have a DNS name as its host"))
        } else if relay.0.as_str() != format!("{relay}/") {
            Err(InvalidRelayUrl("must have no credentials, path or query"))
        } else if !relay.is_https() && !relay.is_localhost() {
            Err(InvalidRelayUrl("must use https unless its host is localhost"))
        } else {
            Ok(relay)
        }
    }
}

impl TryFrom<String> for RelayUrl {
    type Error = InvalidRelayUrl;

    fn try_from(text: String) -> Result<Self, InvalidRelayUrl> {
        text.parse()
    }
}

impl From<RelayUrl> for String {
    fn from(url: RelayUrl) -> Self {
        url.to_string()
    }
}

impl fmt::Display for RelayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&atproto::http::origin(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_origins_with_a_dns_name_are_accepted() {
        for (text, expected) in [
            ("https://Relay.Example:443/", Ok("https://relay.example")),
            ("http://a.localhost:8080", Ok("http://a.localhost:8080")),
            ("relay.example", Err("HTTP or HTTPS")),
            ("http://relay.example", Err("must use https")),
            ("http://localhost.example", Err("must use https")),
            ("http://127.0.0.1:8080", Err("DNS name")),
            ("https://*.relay.example", Err("DNS name")),
            ("https://relay.example/path", Err("no credentials")),
            ("https://user@relay.example", Err("no credentials")),
        ] {
            match (text.parse::<RelayUrl>(), expected) {
                (Ok(url), Ok(expected)) => assert_eq!(url.to_string(), expected),
                (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{text}: {error}"),
                (result, _) => panic!("{text}: {result:?}"),
            }
        }
    }
}
