//! Keeps the connections of simulated machines on the loopback interface.

use runtime::BoxError;
use std::net::Ipv4Addr;
use url::{Host, Url};

/// The address at which a VM's NAT reaches the loopback interface of its host.
const HOST_IP_FROM_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// Converts the origin that a VM would use to one on loopback. Fails for the address of another host.
pub(crate) fn host_url(guest_url: &str) -> Result<String, BoxError> {
    let mut url = Url::parse(guest_url)?;
    if url.host() == Some(Host::Ipv4(HOST_IP_FROM_GUEST)) {
        url.set_host(Some("127.0.0.1"))?;
    }
    require_loopback(&url)?;
    Ok(url.origin().ascii_serialization())
}

pub(super) fn require_loopback(url: &Url) -> Result<(), BoxError> {
    let is_loopback = match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        Some(Host::Domain(name)) => name == "localhost" || name.ends_with(".localhost"),
        None => false,
    };
    if is_loopback {
        Ok(())
    } else {
        Err(format!("a simulated machine connects only to loopback, not to {url}").into())
    }
}

#[cfg(test)]
mod tests {
    use super::host_url;

    #[test]
    fn only_the_host_is_reachable() {
        assert_eq!(host_url("https://10.0.2.2:6443").unwrap(), "https://127.0.0.1:6443");
        assert_eq!(host_url("http://localhost:80/").unwrap(), "http://localhost");
        assert!(host_url("https://example.test").unwrap_err().to_string().contains("only to loopback"));
    }
}
