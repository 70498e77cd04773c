//! The flags from which `serve` derives the addresses and host names of a public server.

use super::ingress::parse_host;
use clap::{ArgGroup, Args};
use server::config::Domain;

/// Leaves room for `vms.` and a label of 63 characters in a DNS name of 253 characters.
const MAX_DOMAIN_LENGTH: usize = 185;

// The group holds `--public-url` and `--domain`, which derives its value. Other flags require the group.
#[derive(Args, Clone, Debug)]
#[command(
    next_help_heading = "Domain",
    group(ArgGroup::new("has_public_url").args(["public_url", "domain"]).multiple(true)),
)]
pub(crate) struct DomainFlags {
    /// Serve the console, the Kubernetes API, Ingresses and the relays under this domain, with automatic certificates
    ///
    /// They share port 443 of all addresses, and port 80 serves plain HTTP. --gateway-listen replaces the first of these
    /// addresses, and --ingress-listen the second.
    #[arg(long, value_name = "NAME", value_parser = parse_domain)]
    pub(crate) domain: Option<String>,
    /// A second domain for the tenants' pages. Use one if you do not trust every account [default: --domain]
    #[arg(long, value_name = "NAME", value_parser = parse_domain, requires = "domain")]
    pages_domain: Option<String>,
    /// Also run an AT Protocol relay at the gateway's URL, and rent from the bidders that it lists
    #[arg(long, requires = "domain")]
    pub(crate) atproto_relay: bool,
    /// Let that relay crawl only this PDS. A name such as *.example.com matches all subdomains [default: any PDS]
    #[arg(long, value_name = "HOST", value_delimiter = ',', requires = "atproto_relay")]
    #[arg(value_parser = super::atproto_relay::parse_pds_host)]
    pub(crate) atproto_relay_allow_pds: Vec<String>,
}

impl DomainFlags {
    pub(crate) fn get(&self) -> Option<Domain> {
        Some(Domain { name: self.domain.clone()?, pages: self.pages_domain.clone() })
    }
}

fn parse_domain(text: &str) -> Result<String, String> {
    let text = text.trim();
    let last_label = text.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    // A URL parser reads a name that ends in a number as an IPv4 address.
    if text.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok() || last_label.parse::<u64>().is_ok() {
        return Err("expected a DNS name such as example.com, because sign-in does not work with an IP address".into());
    }
    if !text.is_ascii() {
        return Err("write an internationalized name in its ASCII form, which starts with xn--".into());
    }
    if text.starts_with("*.") {
        return Err("leave out the wildcard; the server uses the name and its subdomains".into());
    }
    let name =
        parse_host(text).map_err(|_| "expected a DNS name such as example.com, without a scheme, port or path")?;
    if name.len() > MAX_DOMAIN_LENGTH || name.split('.').any(|label| label.len() > 63) {
        return Err(format!("a domain has at most {MAX_DOMAIN_LENGTH} characters, and at most 63 between two dots"));
    }
    if !name.contains('.') {
        return Err("expected a full DNS name with a dot, such as example.com".into());
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_is_a_dns_name() {
        assert_eq!(parse_domain(" K8s.Example.com. ").unwrap(), "k8s.example.com");
        let (long_name, long_label) = (format!("{}test", "abcdefghi.".repeat(19)), format!("{}.test", "a".repeat(64)));
        for (text, expected) in [
            ("203.0.113.5", "IP address"),
            ("[2001:db8::1]", "IP address"),
            ("example.1", "IP address"),
            ("https://example.com", "without a scheme"),
            ("example.com:443", "without a scheme"),
            ("example.com/", "without a scheme"),
            ("a..example", "without a scheme"),
            ("", "expected a DNS name"),
            ("*.example.com", "wildcard"),
            ("bücher.example", "xn--"),
            ("example", "with a dot"),
            (&long_name, "at most 185"),
            (&long_label, "at most 63"),
        ] {
            let error = parse_domain(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
