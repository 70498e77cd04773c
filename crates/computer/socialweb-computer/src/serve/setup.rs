//! The steps that remain for the operator of a server with `--domain`: DNS records, ports and the first sign-in.

use crate::output::table;
use atproto::http::origin;
use serde::Serialize;
use server::Config;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

/// The instructions that `serve` and `service install` print.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Setup {
    url: String,
    dns_records: Vec<DnsRecord>,
    /// Single TCP ports, and ranges such as `20000-20999`.
    tcp_ports: Vec<String>,
    udp_ports: Vec<String>,
    /// The records with which the server answers the challenges of its wildcard certificates.
    name_server_records: Vec<NameServerRecord>,
    advice: Vec<String>,
}

#[derive(Debug, Serialize)]
struct DnsRecord {
    name: String,
    r#type: &'static str,
    /// `None` if this host has no public address, as behind NAT.
    address: Option<IpAddr>,
}

#[derive(Debug, Serialize)]
struct NameServerRecord {
    name: String,
    value: String,
}

impl Setup {
    /// Returns `None` without `--domain`. `host_addresses` are the public addresses of this host.
    pub(crate) fn new(config: &Config, host_addresses: &[IpAddr]) -> Option<Self> {
        let Config { gateway, ingress, .. } = config;
        let domain = config.domain.as_ref()?;
        let url = gateway.public_url.as_ref()?;
        let listening = gateway.listen.ip();
        let is_served = |address: &IpAddr| {
            *address == listening || (listening.is_unspecified() && (listening.is_ipv6() || address.is_ipv4()))
        };
        let first_of = |family: fn(&IpAddr) -> bool| host_addresses.iter().copied().filter(is_served).find(family);
        let (ipv4, ipv6) = (first_of(IpAddr::is_ipv4), first_of(IpAddr::is_ipv6));
        let pages = ingress.domain.as_deref().filter(|pages| *pages != domain.name);
        let mut names = vec![domain.name.clone(), format!("*.{}", domain.name)];
        names.extend(pages.map(|pages| format!("*.{pages}")));
        let mut dns_records = Vec::new();
        for name in names {
            dns_records.push(DnsRecord { name: name.clone(), r#type: "A", address: ipv4 });
            dns_records.extend(ipv6.map(|address| DnsRecord { name, r#type: "AAAA", address: Some(address) }));
        }

        let other_listeners = [Some(gateway.listen), config.api.listen, config.ssh.as_ref().map(|ssh| ssh.listen)];
        let listeners = ingress.listen.iter().copied().chain(other_listeners.into_iter().flatten());
        let dns_listeners = if config.certificates.is_some() { config.acme_dns_listen.as_slice() } else { &[] };
        let dns_ports: BTreeSet<u16> = dns_listeners.iter().map(|address| address.port()).collect();
        let listeners = listeners.chain(dns_listeners.iter().copied());
        let ports: BTreeSet<u16> = listeners.map(|address| address.port()).filter(|port| *port != 0).collect();
        let mut tcp_ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        tcp_ports.extend(
            ingress.options.load_balancer_ports.iter().map(|range| format!("{}-{}", range.start(), range.end())),
        );

        let mut advice = Vec::new();
        if !config.admits_accounts() {
            advice.push(
                "Only you can sign in, with the link from `socialweb-computer console`. Add --allow-account or \
                 --issuers-file to admit others."
                    .to_owned(),
            );
        }
        if pages.is_none() && !gateway.sign_in.vouched_by.is_empty() {
            advice.push(format!(
                "Accounts that you do not know can publish pages below {0}, and a browser's block list may then flag \
                 all of {0}. Add --pages-domain with a second registered domain.",
                domain.name
            ));
        }
        let mut name_server_records = Vec::new();
        if let Some(certificates) = config.certificates.as_ref().filter(|certificates| certificates.dns.is_none()) {
            let record = |zone: &String| NameServerRecord {
                name: format!("_acme-challenge.{zone}"),
                value: format!("{}.", domain.name),
            };
            if !dns_ports.is_empty() {
                name_server_records.extend(ingress.domain.iter().chain(&certificates.wildcard_domains).map(record));
            } else if let Some(NameServerRecord { name, value }) = ingress.domain.as_ref().map(record) {
                let address = ipv4.map_or("ADDRESS".to_owned(), |ip| ip.to_string());
                advice.push(format!(
                    "An account gets {} new certificates in 7 days. For one certificate that covers all clusters and \
                     short names, create the record `{name} NS {value}`, open UDP and TCP port 53, and pass \
                     --acme-dns-listen {address}.",
                    certificates.max_per_tenant
                ));
            }
        }
        let udp_ports = dns_ports.iter().map(u16::to_string).collect();
        Some(Self { url: origin(url), dns_records, tcp_ports, udp_ports, name_server_records, advice })
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |record: &DnsRecord| {
            let address = record.address.map_or("(this host's public IPv4 address)".to_owned(), |ip| ip.to_string());
            vec![record.name.clone(), record.r#type.to_owned(), address]
        };
        writeln!(f, "Create these DNS records:\n")?;
        let mut rows: Vec<_> = self.dns_records.iter().map(row).collect();
        for NameServerRecord { name, value } in &self.name_server_records {
            rows.push(vec![name.clone(), "NS".to_owned(), value.clone()]);
        }
        for line in table(&["NAME", "TYPE", "VALUE"], &rows).lines() {
            writeln!(f, "  {line}")?;
        }
        writeln!(f, "\nOpen these TCP ports: {}", self.tcp_ports.join(", "))?;
        if !self.udp_ports.is_empty() {
            writeln!(f, "Open these UDP ports: {}", self.udp_ports.join(", "))?;
        }
        write!(f, "Then sign in at {}, or run `socialweb-computer doctor` to check the setup.", self.url)?;
        self.advice.iter().try_for_each(|advice| write!(f, "\n\n{advice}"))
    }
}
