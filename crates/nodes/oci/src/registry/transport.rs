//! The registry client's HTTP interface, and the TLS and proxy settings that its implementations apply.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::{HeaderMap, Method};
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use transport::{roots, tls};

use super::Url;
use crate::{Error, ImageOptions, IoContext};

/// A response whose body has not been read.
pub type Response = http::Response<BoxStream<'static, io::Result<Bytes>>>;

/// Sends HTTP requests. It follows no redirects, so it sees every URL of a pull.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Sends a request without a body. The caller applies the read timeout.
    async fn send(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Response, Error>;
}

/// An HTTP proxy that tunnels HTTPS requests with `CONNECT`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    /// `host:port` of the proxy.
    pub address: String,
    /// The value of `Proxy-Authorization`.
    pub authorization: Option<String>,
    /// Hosts and domains that are reached without the proxy; `*` matches all.
    pub bypass: Vec<String>,
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Proxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Proxy {
    /// Whether a request for `url` goes through the proxy.
    pub fn applies_to(&self, url: &Url) -> bool {
        let name = format!(".{}", url.name().to_ascii_lowercase());
        let matches = |entry: &str| {
            let domain = format!(".{}", entry.trim_start_matches(['*', '.']).to_ascii_lowercase());
            entry == "*" || url.is_on(entry) || (domain != "." && name.ends_with(&domain))
        };
        url.is_secure() && !self.bypass.iter().any(|entry| matches(entry.trim()))
    }
}

/// Parses PEM text into CA certificates.
pub fn parse_authorities(pem: &[u8]) -> Result<RootCertStore, Error> {
    roots::from_pem(pem).map_err(Error::malformed)
}

/// The CAs that are trusted for every registry: Mozilla's and those of the options.
pub fn common_authorities(options: &ImageOptions) -> Result<RootCertStore, Error> {
    let mut roots = roots::bundled();
    let file = options.ca_file.as_ref().map(std::fs::read).transpose().context("read the certificate authorities")?;
    for pem in file.as_deref().into_iter().chain(options.authorities.as_deref().map(str::as_bytes)) {
        roots.extend(parse_authorities(pem)?.roots);
    }
    Ok(roots)
}

/// A TLS configuration that trusts `roots` and the CAs configured for the host of `url`.
pub fn tls_config(mut roots: RootCertStore, options: &ImageOptions, url: &Url) -> Result<ClientConfig, Error> {
    for (_, pem) in options.registry_authorities.iter().filter(|(host, _)| url.is_on(host)) {
        roots.extend(parse_authorities(pem.as_bytes())?.roots);
    }
    Ok(tls::client(roots))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_is_bypassed_by_domain_and_by_port() {
        let bypass = ["", " .corp.test", "one.test:5000"].map(str::to_owned).into();
        let proxy = Proxy { address: "proxy.test:3128".into(), authorization: None, bypass };
        let applies = |url| proxy.applies_to(&Url::parse(url).unwrap());
        assert_eq!(["https://notcorp.test/", "https://one.test/"].map(applies), [true; 2]);
        let direct = ["https://corp.test/", "https://a.CORP.test:1/", "https://one.test:5000/", "http://a.test/"];
        assert_eq!(direct.map(applies), [false; 4]);
    }
}
