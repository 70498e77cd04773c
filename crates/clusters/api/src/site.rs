//! Finds the cluster that serves a reported URL, host name or LoadBalancer port.

use crate::Cluster;
use crate::account::is_logical_cluster_name;
use crate::ingress::is_host_pattern;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The way in which a cluster owns a host name. The proxy prefers the earlier variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claim {
    Subdomain,
    Granted,
    GrantedWildcard,
    Short,
    Verified,
    VerifiedWildcard,
}

impl Cluster {
    /// The host name of `status.ingressUrl`.
    pub fn subdomain(&self) -> Option<&str> {
        self.status.ingress_url.as_deref()?.split_once("://")?.1.split(':').next()
    }

    pub(crate) fn claim_to(&self, host: &str) -> Option<Claim> {
        let labels_before = self.subdomain().and_then(|subdomain| host.strip_suffix(subdomain));
        if labels_before.is_some_and(|labels| labels.is_empty() || labels.ends_with('.')) {
            return Some(Claim::Subdomain);
        }
        let granted = self.granted_hosts().map(|pattern| (pattern, Claim::Granted, Claim::GrantedWildcard));
        let verified = self.verified_hosts().map(|pattern| (pattern, Claim::Verified, Claim::VerifiedWildcard));
        let short = self.short_hosts().map(|pattern| (pattern, Claim::Short, Claim::Short));
        let matching = granted.chain(short).chain(verified).filter(|(pattern, ..)| matches_host(pattern, host));
        matching.map(|(pattern, exact, wildcard)| if pattern == host { exact } else { wildcard }).min()
    }
}

/// Whether `pattern` is `host`, or the wildcard for its first label.
pub fn matches_host(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(wildcard_parent), Some((_, parent))) => wildcard_parent == parent,
        _ => pattern == host,
    }
}

/// A URL, a host name, a port, or the name of a logical cluster, as an operator has entered it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A lowercase host name or wildcard, or the name of a logical cluster.
    name: Option<String>,
    port: Option<u16>,
}

/// The text is not an [`Address`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidAddress;

impl fmt::Display for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "expected a URL, an ASCII host name, a LoadBalancer's port or the name of a logical cluster; an IP address \
             needs a port",
        )
    }
}

impl std::error::Error for InvalidAddress {}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        // Reports often write a URL as `hxxps://example[.]com`, so that it is not a link.
        let text = text.trim().replace("[.]", ".").to_ascii_lowercase();
        let without_scheme = match text.split_once("://") {
            Some((scheme, rest)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic()) => rest,
            _ => &text,
        };
        let authority = without_scheme.split(['/', '\\', '?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) => (host, Some(port)),
            None if authority.bytes().all(|byte| byte.is_ascii_digit()) => ("", Some(authority)),
            None => (authority, None),
        };
        let port = port.map(str::parse).transpose().map_err(|_| InvalidAddress)?;
        let host = host.trim_end_matches('.');
        if is_host_pattern(host) {
            return Ok(Self { name: Some(host.to_owned()), port });
        }
        let is_ip_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if port.is_some() && (host.is_empty() || is_ip_address) {
            return Ok(Self { name: None, port });
        }
        Err(InvalidAddress)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.name, self.port) {
            (Some(name), Some(port)) => write!(f, "{name}:{port}"),
            (Some(name), None) => f.write_str(name),
            (None, port) => write!(f, "port {}", port.unwrap_or_default()),
        }
    }
}

impl Address {
    /// The host name or wildcard, if the address has one.
    pub fn host(&self) -> Option<&str> {
        self.name.as_deref().filter(|name| name.contains('.') || !is_logical_cluster_name(name))
    }

    /// The name of a logical cluster, if the address is one.
    pub fn logical_cluster(&self) -> Option<&str> {
        if self.host().is_some() { None } else { self.name.as_deref() }
    }

    /// Whether the address has one of the cluster's LoadBalancer ports.
    pub fn is_port_of(&self, cluster: &Cluster) -> bool {
        cluster.status.load_balancers.iter().any(|record| Some(record.port) == self.port.map(i32::from))
    }

    /// Returns the clusters with the best claim to the address. The proxy serves it only if there is exactly one.
    ///
    /// A LoadBalancer's port takes precedence, because every host name of the server leads to it.
    pub fn owners<'a>(&self, clusters: &'a [Cluster]) -> Vec<&'a Cluster> {
        let by_port: Vec<_> = clusters.iter().filter(|cluster| self.is_port_of(cluster)).collect();
        if !by_port.is_empty() {
            return by_port;
        }
        if let Some(name) = self.logical_cluster() {
            return clusters.iter().filter(|cluster| cluster.status.logical_cluster.as_deref() == Some(name)).collect();
        }
        let Some(host) = self.host() else { return Vec::new() };
        let Some(best) = clusters.iter().filter_map(|cluster| cluster.claim_to(host)).min() else { return Vec::new() };
        clusters.iter().filter(|cluster| cluster.claim_to(host) == Some(best)).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::ingress::{HOSTS_ANNOTATION, LoadBalancerPort, VERIFIED_HOSTS_ANNOTATION};

    pub(crate) fn cluster(name: &str, granted: &str, verified: &str) -> Cluster {
        let mut cluster = Cluster::default();
        let annotations = [(HOSTS_ANNOTATION, granted), (VERIFIED_HOSTS_ANNOTATION, verified)];
        cluster.metadata.annotations = Some(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        cluster.status.logical_cluster = Some(name.to_owned());
        cluster.status.ingress_url = Some(format!("https://{name}.apps.test:8443"));
        cluster
    }

    #[test]
    fn an_address_is_taken_from_a_pasted_url() {
        for (text, expected) in [
            (" HTTPS://bank.example@Shop.Example.com.:8443/a@b?c=d://e ", Some("shop.example.com:8443")),
            ("hxxp://shop[.]example[.]com#top", Some("shop.example.com")),
            ("shop.example.com/?next=https://other.example", Some("shop.example.com")),
            ("*.example.com", Some("*.example.com")),
            ("31000", Some("port 31000")),
            ("tcp://192.0.2.1:31000", Some("port 31000")),
            ("[2001:db8::1]:31000", Some("port 31000")),
            ("192.0.2.1", None),
            ("70000", None),
            ("two words", None),
            ("", None),
        ] {
            assert_eq!(text.parse::<Address>().ok().map(|address| address.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn the_owner_is_the_cluster_that_the_proxy_chooses() {
        let mut clusters =
            [cluster("a-11111111", "www.example.com", ""), cluster("b-22222222", "", "*.example.com,www.example.com")];
        clusters[1].status.load_balancers = vec![LoadBalancerPort { port: 31000, ..LoadBalancerPort::default() }];
        for (text, expected) in [
            ("https://a-11111111.apps.test:8443", Some(0)),
            ("a-11111111", Some(0)),
            ("www.example.com", Some(0)),
            ("a-11111111.b-22222222.apps.test", Some(1)),
            ("a-11111111.example.com", Some(1)),
            ("a-11111111.apps.test:31000", Some(1)),
            ("xa-11111111.apps.test", None),
            ("a.b.example.com", None),
            ("31001", None),
        ] {
            let owners = text.parse::<Address>().unwrap().owners(&clusters);
            assert_eq!(owners, Vec::from_iter(expected.map(|index| &clusters[index])), "{text}");
        }
    }
}
