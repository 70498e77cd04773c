//! The server's flags for Ingresses, LoadBalancer Services and waking idle clusters. Also defines the `admin ingress`
//! command, which grants host names to clusters.

use super::{existing_file, units};
use clap::{Args, Subcommand, value_parser};
use ingress::TenantDomains;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// Leaves room for a cluster's label in a DNS name of 253 characters.
const MAX_DOMAIN_LENGTH: usize = 189;
const DNS_PORT: u16 = 53;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Ingress")]
pub(crate) struct IngressFlags {
    /// Serve Ingresses over HTTP and HTTPS on this address (repeatable). Port 0 is the port of the last run, else a
    /// free one [default: 127.0.0.1:0]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) ingress_listen: Vec<SocketAddr>,
    /// The domain in which each cluster gets a subdomain. Required except on loopback [default: localhost]
    #[arg(long, value_name = "DOMAIN", value_parser = parse_domain)]
    pub(crate) ingress_domain: Option<String>,
    /// The certificate chain (PEM) for hosts without a TLS Secret, usually a wildcard. It is reloaded every minute
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "ingress_tls_key")]
    pub(crate) ingress_tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "ingress_tls_cert")]
    pub(crate) ingress_tls_key: Option<PathBuf>,
    /// A reverse proxy whose X-Forwarded headers are passed on to applications
    #[arg(long, value_name = "IP")]
    pub(crate) ingress_trusted_proxy: Vec<IpAddr>,
    /// The HTTPS port of the reverse proxy through which visitors reach the Ingresses. Clusters' URLs then use it
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..), requires = "ingress_trusted_proxy")]
    pub(crate) ingress_public_port: Option<u16>,
    /// Give accounts no new short names, such as shop.DOMAIN
    #[arg(long)]
    pub(crate) no_short_names: bool,
    /// Let tenants serve their own domains, which they prove with a TXT record
    #[arg(long)]
    allow_tenant_domains: bool,
    /// The recursive DNS server that looks up these records [default: the host's]
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_dns_server, requires = "allow_tenant_domains")]
    tenant_domain_dns_server: Option<SocketAddr>,
    /// Maximum verified domains of one account, or of one of the operator's clusters
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u16).range(1..=200))]
    account_max_domains: u16,
    /// The TCP ports for LoadBalancer Services, such as 20000-20999, on the first --ingress-listen address
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_port_range)]
    pub(crate) load_balancer_ports: Option<RangeInclusive<u16>>,
    /// Maximum LoadBalancer ports of one account, or of one of the operator's clusters
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub(crate) account_max_ports: u16,
    /// Maximum Ingress and LoadBalancer connections of one account, or of one of the operator's clusters
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = value_parser!(u16).range(1..=3072))]
    pub(crate) account_max_connections: u16,
    /// How long a request waits for a sleeping cluster before it gets 503
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = units::positive_seconds)]
    pub(crate) wake_timeout: u32,
}

impl IngressFlags {
    pub(crate) fn tenant_domains(&self) -> Option<TenantDomains> {
        let options =
            TenantDomains { dns_server: self.tenant_domain_dns_server, max_per_tenant: self.account_max_domains };
        self.allow_tenant_domains.then_some(options)
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum IngressCommand {
    /// Let the Ingresses of a cluster serve a host name outside its subdomain
    Grant {
        /// A host name, or a wildcard for one label such as `*.example.com`
        #[arg(value_parser = parse_host)]
        host: String,
        /// The name of one of the operator's clusters, or the logical cluster that `cluster get` shows for any cluster
        #[arg(long, help_heading = "Grant")]
        cluster: String,
    },
    /// Withdraw the grant of a host name
    Revoke {
        /// The host name or wildcard, as it was granted
        #[arg(value_parser = parse_host)]
        host: String,
    },
    /// List the granted host names, and those that tenants have verified
    #[command(visible_alias = "ls")]
    List,
}

pub(super) fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = Some(text.trim_end_matches('.').to_ascii_lowercase()).filter(|host| api::ingress::is_host_pattern(host));
    host.ok_or("expected an ASCII DNS name such as apps.example.com, without a scheme or port")
}

pub(super) fn parse_domain(text: &str) -> Result<String, String> {
    let domain = Some(parse_host(text)?).filter(|domain| !domain.starts_with('*') && domain.len() <= MAX_DOMAIN_LENGTH);
    domain.ok_or_else(|| format!("the domain must have no wildcard, and at most {MAX_DOMAIN_LENGTH} characters"))
}

pub(super) fn parse_dns_server(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT)).or_else(|_| units::address(text));
    let usable = address.ok().filter(|address| !address.ip().is_unspecified() && address.port() != 0);
    usable.ok_or("expected an IP address with an optional port, such as 192.0.2.53 or [2001:db8::53]:5353")
}

fn parse_port_range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err("expected ascending ports from 1 to 65535, such as 20000-20999"),
    }
}
