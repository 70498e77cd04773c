//! The server's flags for certificates from an ACME certificate authority.

use super::ingress::{parse_dns_server, parse_domain};
use super::{existing_file, units};
use atproto::Url;
use clap::{ArgGroup, Args, value_parser};
use server::config::{CertificateConfig, DnsChallenge};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_DNS_WAIT_SECONDS: u32 = 30;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Certificates", group(ArgGroup::new("acme_dns").args(["acme_dns_listen", "acme_dns_server", "acme_dns_hook"])))]
pub(crate) struct CertificateFlags {
    /// Obtain and renew certificates over ACME, which accepts the CA's terms of service. --domain and the flags
    /// for a CA, a contact address or a DNS provider imply this
    #[arg(long)]
    acme: bool,
    /// Obtain no certificates, even with --domain or other --acme flags
    #[arg(long)]
    no_acme: bool,
    /// The directory of the ACME certificate authority [default: Let's Encrypt]
    #[arg(long, value_name = "URL", value_parser = parse_directory)]
    acme_directory: Option<Url>,
    /// The roots (PEM) that certify the directory's HTTPS server [default: the public roots]
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    acme_ca_file: Option<PathBuf>,
    /// The contact address of the ACME account. Let's Encrypt sends no mail to it
    #[arg(long, value_name = "ADDRESS", value_parser = parse_email)]
    acme_email: Option<String>,
    /// Obtain a wildcard certificate by answering its DNS challenge on this address (repeatable). An NS record must
    /// point _acme-challenge.DOMAIN at this host
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_dns_server)]
    pub(crate) acme_dns_listen: Vec<SocketAddr>,
    /// Obtain a wildcard certificate through dynamic updates (RFC 2136) of this primary DNS server
    #[arg(long, value_name = "HOST[:PORT]", requires = "acme_dns_key_file")]
    acme_dns_server: Option<String>,
    /// The TSIG key that signs the updates, as `tsig-keygen` prints it
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "acme_dns_server")]
    #[arg(conflicts_with_all = ["acme_dns_listen", "acme_dns_hook"])]
    acme_dns_key_file: Option<PathBuf>,
    /// Obtain a wildcard certificate through this program. It gets `present` or `cleanup`, and a TXT record's name and
    /// value
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    acme_dns_hook: Option<PathBuf>,
    /// An argument that the hook gets before the others (repeatable)
    #[arg(long, value_name = "ARGUMENT", requires = "acme_dns_hook", allow_hyphen_values = true)]
    acme_dns_hook_arg: Vec<String>,
    /// How long a TXT record takes to reach all name servers of the zone [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = units::seconds, requires = "acme_dns")]
    acme_dns_wait: Option<u32>,
    /// Obtain a wildcard certificate for this domain too, besides that of the Ingresses (repeatable)
    #[arg(long, value_name = "DOMAIN", value_parser = parse_domain, requires = "acme_dns")]
    acme_wildcard: Vec<String>,
    /// The CA's limit of new certificates per registered domain in 7 days
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = value_parser!(u16).range(1..=2000))]
    acme_domain_limit: u16,
    /// Maximum new certificates in 7 days of one account, or of one of the operator's clusters
    #[arg(long, value_name = "N", default_value_t = 5)]
    account_max_certificates: u16,
}

impl CertificateFlags {
    /// Returns the configuration, or `None` if the server obtains no certificates. `domain` is the server's domain.
    pub(crate) fn config(&self, domain: Option<&server::config::Domain>) -> Option<CertificateConfig> {
        let dns = match (&self.acme_dns_server, &self.acme_dns_key_file, &self.acme_dns_hook) {
            (Some(server), Some(key_file), _) => {
                Some(DnsChallenge::Rfc2136 { server: server.clone(), key_file: key_file.clone() })
            }
            (_, _, Some(program)) => {
                Some(DnsChallenge::Hook { program: program.clone(), arguments: self.acme_dns_hook_arg.clone() })
            }
            _ => None,
        };
        let has_dns = dns.is_some() || !self.acme_dns_listen.is_empty();
        let has_settings =
            self.acme_directory.is_some() || self.acme_ca_file.is_some() || self.acme_email.is_some() || has_dns;
        let is_enabled = !self.no_acme && (self.acme || has_settings || domain.is_some());
        is_enabled.then(|| CertificateConfig {
            allows_drill: self.acme,
            directory: self.acme_directory.clone(),
            ca_file: self.acme_ca_file.clone(),
            email: self.acme_email.clone(),
            dns,
            dns_wait: Duration::from_secs(self.acme_dns_wait.unwrap_or(DEFAULT_DNS_WAIT_SECONDS).into()),
            wildcard_domains: self.acme_wildcard.clone(),
            max_per_domain: self.acme_domain_limit.into(),
            max_per_tenant: self.account_max_certificates.into(),
        })
    }
}

fn parse_directory(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https");
    url.ok_or("expected an https:// URL, such as https://acme-staging-v02.api.letsencrypt.org/directory")
}

fn parse_email(text: &str) -> Result<String, &'static str> {
    let address = text.strip_prefix("mailto:").unwrap_or(text);
    let has_parts = address.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'));
    let is_single = address.bytes().all(|byte| byte.is_ascii_graphic() && !b",?<>".contains(&byte));
    (has_parts && is_single).then(|| address.to_owned()).ok_or("expected one address, such as admin@example.com")
}
