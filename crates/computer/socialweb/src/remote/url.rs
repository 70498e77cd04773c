//! Validates and normalizes the URL of a gateway, the public API of a remote server.

use anyhow::{Context, Result, ensure};
use atproto::Url;
use gateway_protocol::tokens::OPERATOR_HOST_PREFIX;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The origin of a gateway. It uses HTTPS, or HTTP on loopback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GatewayUrl(Url);

impl GatewayUrl {
    pub fn as_url(&self) -> &Url {
        &self.0
    }
}

impl FromStr for GatewayUrl {
    type Err = anyhow::Error;

    /// The scheme defaults to HTTPS. The fragment and the name of the operator's console are ignored, so that a URL
    /// can be copied from the console.
    fn from_str(text: &str) -> Result<Self> {
        const EXPECTED: &str = "expected a URL without a path or a password, such as https://k8s.example.com";
        let scheme = if text.contains("://") { "" } else { "https://" };
        let mut url = Url::parse(&format!("{scheme}{}", text.trim())).ok().context(EXPECTED)?;
        url.set_fragment(None);
        let is_console = |name: &str| name.starts_with(OPERATOR_HOST_PREFIX) && name.ends_with(".localhost");
        if url.scheme() == "http" && url.domain().is_some_and(is_console) {
            url.set_host(Some("127.0.0.1"))?;
        }
        let is_origin = url.as_str() == format!("{}/", atproto::http::origin(&url));
        ensure!(is_origin && matches!(url.scheme(), "http" | "https"), EXPECTED);
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        ensure!(
            url.scheme() == "https" || is_loopback,
            "plain HTTP would expose the session token, so it is allowed only on loopback; use https"
        );
        Ok(Self(url))
    }
}

impl fmt::Display for GatewayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&atproto::http::origin(&self.0))
    }
}

impl TryFrom<String> for GatewayUrl {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<GatewayUrl> for String {
    fn from(url: GatewayUrl) -> Self {
        url.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalized() {
        for (text, expected) in [
            (" K8s.Example ", "https://k8s.example"),
            ("k8s.example:8443", "https://k8s.example:8443"),
            ("https://k8s.example:443/#/clusters/ci", "https://k8s.example"),
            ("http://localhost:8080/", "http://localhost:8080"),
            ("http://console-0a1b.localhost:8080/#/clusters", "http://127.0.0.1:8080"),
            ("http://[::1]:8080", "http://[::1]:8080"),
        ] {
            assert_eq!(text.parse::<GatewayUrl>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn insecure_and_malformed_urls_are_rejected() {
        let error = |text: &str| text.parse::<GatewayUrl>().unwrap_err().to_string();
        for text in ["http://k8s.example", "http://192.0.2.1", "http://localhost.example", "http://127.0.0.1.example"] {
            assert!(error(text).starts_with("plain HTTP"), "{text}");
        }
        for text in ["", "ftp://k8s.example", "k8s.example/xrpc", "k8s.example?a", "http://localhost@k8s.example"] {
            assert!(error(text).starts_with("expected a URL"), "{text}");
        }
    }
}
