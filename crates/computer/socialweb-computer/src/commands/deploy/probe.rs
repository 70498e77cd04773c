//! Requests the URL of an app, as a visitor does.

use crate::commands::cluster::Backend;
use anyhow::{Result, bail, ensure};
use atproto::Url;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use transport::{http_client, roots, tls};

/// The first handshake may wait a minute for a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
const MAX_ERROR_CHARS: usize = 200;

pub(super) struct Probe {
    http: reqwest::Client,
    url: Url,
}

impl Probe {
    /// Trusts the public CAs, those of this host, and that of the gateway's login.
    pub(super) fn new(backend: &Backend, url: &str, path: Option<&str>) -> Result<Self> {
        let path = path.unwrap_or_default().trim_start_matches('/');
        let url: Url = format!("{url}/{path}").parse()?;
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

    /// Succeeds if the app itself responds, with any status below 500.
    pub(super) async fn check(&self) -> Result<()> {
        let url = &self.url;
        let mut response = match self.http.get(url.clone()).send().await {
            Ok(response) => response,
            Err(error) => bail!("cannot open {url}: {}", runtime::error_chain(&error.without_url())),
        };
        let status = response.status();
        if response.headers().get("proxy-status").is_some_and(|value| value == api::ingress::PROXY_STATUS) {
            let body = response.chunk().await?.unwrap_or_default();
            let cause: String = String::from_utf8_lossy(&body).trim().chars().take(MAX_ERROR_CHARS).collect();
            bail!("{url} responds with {status}: {cause}");
        }
        ensure!(!status.is_server_error(), "{url} responds with {status}");
        Ok(())
    }
}
