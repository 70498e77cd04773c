//! Requests the URL of an app, as a visitor does.

use crate::commands::cluster::Backend;
use anyhow::{Error, Result};
use atproto::Url;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use transport::{http_client, roots, tls};

/// The first handshake may wait a minute for a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

pub(super) struct Probe {
    http: reqwest::Client,
    url: Url,
}

impl Probe {
    /// Trusts the public CAs, those of this host, and that of the gateway's login.
    pub(super) fn new(backend: &Backend, url: &str, path: Option<&str>) -> Result<Self> {
        let url = deploy::probe_url(url, path)?;
        let mut trusted = if url.scheme() == "https" { roots::public() } else { rustls::RootCertStore::empty() };
        if let Backend::Gateway(session) = backend
            && let Some(pem) = &session.login.certificate_authority
        {
            trusted.add_parsable_certificates(tls::certificates(pem.as_bytes())?);
        }
        let mut builder =
            http_client::builder(tls::client(trusted)).user_agent(http_client::USER_AGENT).timeout(REQUEST_TIMEOUT);
        // Browsers and curl resolve these names themselves, and many system resolvers do not.
        if let Some(host) = url.host_str().filter(|host| host.ends_with(".localhost")) {
            let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
            builder = builder.resolve_to_addrs(host, &loopback.map(|ip| SocketAddr::new(ip, 0)));
        }
        Ok(Self { http: builder.build()?, url })
    }

    pub(super) async fn check(&self) -> Result<()> {
        deploy::probe(&self.url, self.http.get(self.url.clone())).await.map_err(Error::msg)
    }
}
