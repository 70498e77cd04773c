//! The configuration of automatic certificates.

use super::{Config, DEFAULT_LISTEN};
use anyhow::{Context, Result, ensure};
use atproto::Url;
use certificates::{DnsProvider, Options};
use std::path::PathBuf;
use std::time::Duration;
use store::Store;

/// The configuration of automatic certificates. The host names follow from the other parts of the configuration.
pub struct CertificateConfig {
    /// Whether a server that was restored with `--drill` may order certificates.
    pub allows_drill: bool,
    /// The directory of the CA. The default is Let's Encrypt.
    pub directory: Option<Url>,
    /// The roots that certify the directory's server. The default is the public roots.
    pub ca_file: Option<PathBuf>,
    /// The contact address of the ACME account.
    pub email: Option<String>,
    /// The provider of DNS-01 challenges, which wildcard certificates need.
    pub dns: Option<DnsChallenge>,
    /// The time that a TXT record takes to reach all name servers.
    pub dns_wait: Duration,
    /// The domains that get a wildcard certificate, besides that of the Ingresses.
    pub wildcard_domains: Vec<String>,
    /// The CA's limit of new certificates per registered domain in 7 days.
    pub max_per_domain: usize,
    /// The maximum number of new certificates of one tenant in 7 days.
    pub max_per_tenant: usize,
}

/// The way in which the server publishes the TXT records of DNS-01 challenges.
pub enum DnsChallenge {
    /// Dynamic updates that a TSIG key signs.
    Rfc2136 {
        /// The primary name server, as a host with an optional port.
        server: String,
        /// The key, in BIND's format.
        key_file: PathBuf,
    },
    /// A program of the operator.
    Hook {
        /// The executable.
        program: PathBuf,
        /// The arguments that precede the action, the record's name and its value.
        arguments: Vec<String>,
    },
}

impl CertificateConfig {
    /// Reads the files, and checks that the server can answer the challenges for its names.
    pub(crate) fn validate(&self, config: &Config) -> Result<()> {
        let options = self.options(config)?;
        ensure!(
            self.dns.is_none() || !options.wildcard_domains.is_empty(),
            "--acme-dns-server and --acme-dns-hook need a domain for the wildcard: pass --domain, --ingress-domain or \
             --acme-wildcard"
        );
        if config.ingress.listen == [DEFAULT_LISTEN] {
            let names = options.http_subjects().join(", ");
            ensure!(
                names.is_empty(),
                "the CA validates {names} on port 80. Pass --ingress-listen with that port, or --no-acme"
            );
            ensure!(
                self.dns.is_some() || config.ingress.domain.is_some(),
                "there is no host name to obtain a certificate for. Pass --domain, an https:// --public-url, or \
                 --ingress-domain"
            );
        }
        Ok(())
    }

    /// Rejects a drill copy that could order certificates for the original's names, or change its DNS zone.
    pub(crate) async fn check_drill(&self, store: &dyn Store) -> Result<()> {
        ensure!(
            self.allows_drill || !transfers::backups::is_drill(store).await?,
            "this server is a drill copy, which must not order certificates for the original's names. Start it \
             without --domain, or pass --acme if the copy has a domain of its own"
        );
        Ok(())
    }

    pub(crate) fn options(&self, config: &Config) -> Result<Options> {
        let mut options = Options::new(self.directory.as_ref().map_or(certificates::LETS_ENCRYPT, Url::as_str));
        if let Some(file) = &self.ca_file {
            let context = || format!("cannot use --acme-ca-file {}", file.display());
            let pem = std::fs::read(file).with_context(context)?;
            let roots = transport::roots::from_pem(&pem).map_err(anyhow::Error::from_boxed).with_context(context)?;
            ensure!(!roots.is_empty(), "{}: it contains no PEM certificate", context());
            options.roots = Some(pem);
        }
        options.email.clone_from(&self.email);
        options.operator_names = operator_names(config);
        if let Some(dns) = &self.dns {
            options.dns = Some(dns.provider()?.with_propagation_delay(self.dns_wait));
        }
        options.wildcard_domains = self.wildcard_domains.iter().chain(&config.ingress.domain).cloned().collect();
        options.limits.per_domain = self.max_per_domain;
        options.limits.per_tenant = self.max_per_tenant;
        Ok(options)
    }
}

impl DnsChallenge {
    pub(crate) fn provider(&self) -> Result<DnsProvider> {
        match self {
            Self::Rfc2136 { server, key_file } => {
                let key = std::fs::read_to_string(key_file)
                    .with_context(|| format!("cannot read --acme-dns-key-file {}", key_file.display()))?;
                DnsProvider::rfc2136(server, &key).context("invalid --acme-dns-server or --acme-dns-key-file")
            }
            Self::Hook { program, arguments } => {
                rustix::fs::access(program.as_path(), rustix::fs::Access::EXEC_OK)
                    .with_context(|| format!("--acme-dns-hook {} is not executable", program.display()))?;
                // A bare file name would be looked up in PATH.
                Ok(DnsProvider::hook(std::path::absolute(program)?, arguments.clone()))
            }
        }
    }
}

/// Returns the host names for which the server itself needs a certificate.
pub(crate) fn operator_names(config: &Config) -> Vec<String> {
    let gateway = Some(&config.gateway).filter(|gateway| gateway.tls.is_none());
    let public_url = gateway.and_then(|gateway| gateway.public_url.as_ref()).filter(|url| url.scheme() == "https");
    let relays = config.domain.iter().flat_map(|domain| {
        let link = config.relays.link.as_ref().map(|_| domain.link_relay());
        link.into_iter().chain(config.relays.ingress.as_ref().map(|_| domain.ingress_relay()))
    });
    public_url.and_then(Url::domain).map(str::to_owned).into_iter().chain(relays).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_drill_orders_certificates_only_if_the_operator_allows_it() {
        let config = |allows_drill| CertificateConfig {
            allows_drill,
            directory: None,
            ca_file: None,
            email: None,
            dns: None,
            dns_wait: Duration::ZERO,
            wildcard_domains: Vec::new(),
            max_per_domain: 1,
            max_per_tenant: 1,
        };
        let store = store::Memory::default();
        config(false).check_drill(&store).await.unwrap();
        transfers::backups::mark_as_drill(&store).await.unwrap();
        assert!(config(false).check_drill(&store).await.unwrap_err().to_string().contains("without --domain"));
        config(true).check_drill(&store).await.unwrap();
    }
}
