//! Requests the URL of an app, as a visitor does.

use super::target::Target;
use crate::commands::cluster::Backend;
use crate::commands::cluster::access::operations::{self, VisitToken};
use anyhow::{Context, Error, Result};
use api::access::SECRET_HEADER;
use atproto::Url;
use deploy::Rollout;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use transport::{http_client, roots, tls};

/// The first handshake may wait a minute for a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);

/// The access of the probes to private URLs. They share one token.
pub(super) struct Visitor<'a> {
    target: &'a Target,
    access: Option<VisitToken>,
}

impl<'a> Visitor<'a> {
    pub(super) fn new(target: &'a Target) -> Self {
        Self { target, access: None }
    }

    /// Returns `None` for a public URL of a public cluster.
    async fn token(&mut self, has_private_url: bool) -> Result<Option<&str>> {
        if self.access.is_none() {
            let backend = &self.target.backend;
            let cluster = backend.get(&self.target.cluster).await?;
            if cluster.is_private() || has_private_url {
                self.access = Some(operations::visit_token(backend, &cluster).await?);
            }
        }
        Ok(self.access.as_ref().map(|token| token.token.as_str()))
    }
}

pub(super) struct Probe {
    http: reqwest::Client,
    url: Url,
    has_private_url: bool,
}

impl Probe {
    /// Trusts the public CAs, those of this host, and that of the gateway's login.
    pub(super) fn new(backend: &Backend, url: &str, rollout: &Rollout) -> Result<Self> {
        let url = deploy::probe_url(url, rollout.health_path.as_deref())?;
        let mut trusted = if url.scheme() == "https" { roots::public() } else { rustls::RootCertStore::empty() };
        if let Some(pem) = &backend.session.login.certificate_authority {
            trusted.add_parsable_certificates(tls::certificates(pem.as_bytes())?);
        }
        let mut builder =
            http_client::builder(tls::client(trusted)).user_agent(http_client::USER_AGENT).timeout(REQUEST_TIMEOUT);
        // Browsers and curl resolve these names themselves, and many system resolvers do not.
        if let Some(host) = url.host_str().filter(|host| host.ends_with(".localhost")) {
            let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
            builder = builder.resolve_to_addrs(host, &loopback.map(|ip| SocketAddr::new(ip, 0)));
        }
        Ok(Self { http: builder.build()?, url, has_private_url: rollout.has_private_url })
    }

    pub(super) async fn check(&self, visitor: &mut Visitor<'_>) -> Result<()> {
        let mut request = self.http.get(self.url.clone());
        let token = Box::pin(visitor.token(self.has_private_url))
            .await
            .with_context(|| format!("cannot get access to {}", self.url))?;
        if let Some(token) = token {
            request = request.header(SECRET_HEADER, token);
        }
        deploy::probe(&self.url, request).await.map_err(Error::msg)
    }
}
