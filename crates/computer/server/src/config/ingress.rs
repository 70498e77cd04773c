//! The configuration of the proxy for Ingresses and LoadBalancer Services.

use anyhow::{Context, Result, ensure};
use gateway::TlsFiles;
use ingress::{DefaultCertificate, TenantDomains};
use std::net::SocketAddr;

/// The configuration of the proxy.
pub struct IngressConfig {
    /// The addresses to listen on. LoadBalancer Services use the first.
    pub listen: Vec<SocketAddr>,
    /// The domain in which each cluster gets a subdomain. It is optional on loopback.
    pub domain: Option<String>,
    /// The certificate for hosts without a TLS Secret.
    pub default_certificate: Option<TlsFiles>,
    /// The HTTPS port of the reverse proxies, if visitors reach the Ingresses through them.
    pub public_port: Option<u16>,
    /// Lets tenants claim their own domains with a DNS record.
    pub tenant_domains: Option<TenantDomains>,
    /// The limits and the further settings. The server fills in those that follow from its other settings.
    pub options: ingress::Options,
}

impl IngressConfig {
    pub(crate) fn validate(&self) -> Result<()> {
        ensure!(
            self.domain.is_some() || self.listen.iter().all(|address| address.ip().is_loopback()),
            "--ingress-listen on a public address needs --ingress-domain, a domain whose subdomains resolve to this host"
        );
        self.load_certificate().map(drop)
    }

    pub(crate) fn load_certificate(&self) -> Result<Option<DefaultCertificate>> {
        let load = |files: TlsFiles| DefaultCertificate::load(files.certificate, files.key);
        self.default_certificate.clone().map(load).transpose().context("cannot use --ingress-tls-cert")
    }
}
