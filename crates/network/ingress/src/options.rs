//! The configuration and limits of the Ingress proxy and the load balancer.
//!
//! A *tenant* is the account that owns a cluster, or the cluster itself if the operator owns it.

use crate::DefaultCertificate;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// The configuration of [`start`](crate::start).
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent domain of the clusters' subdomains.
    pub domain: String,
    /// Host names that no cluster may serve, such as that of the web console.
    pub reserved_hosts: Vec<String>,
    /// The certificate for host names that have no TLS Secret.
    pub default_certificate: Option<Arc<DefaultCertificate>>,
    /// Reverse proxies whose `X-Forwarded-*` headers are kept. The limits per client address do not apply to them.
    pub trusted_proxies: Vec<IpAddr>,
    /// The address on which LoadBalancer ports listen.
    pub load_balancer_address: IpAddr,
    /// The ports for LoadBalancer Services. Without a range, such Services stay pending.
    pub load_balancer_ports: Option<RangeInclusive<u16>>,
    /// Maximum LoadBalancer ports of one tenant.
    pub max_ports_per_tenant: usize,
    /// Maximum client connections, and separately concurrent requests, of all tenants together.
    pub max_connections: usize,
    /// The same limits for one tenant. One client address gets half of them.
    pub max_connections_per_tenant: usize,
    /// Maximum connections per listener that have not named a cluster yet. The oldest is closed to make room.
    pub max_unassigned_connections: usize,
    /// The time that a new connection has for its TLS handshake and the headers of its first request.
    pub first_request_timeout: Duration,
    /// How long an HTTP connection is kept without a request.
    pub keep_alive_timeout: Duration,
    /// How long any connection is kept without data in either direction.
    pub idle_timeout: Duration,
    /// How long a request waits for its cluster to wake, and for the application to accept a connection after that.
    pub wake_timeout: Duration,
    /// How long a request to an awake cluster waits for an endpoint that accepts a connection.
    pub endpoint_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            domain: "localhost".to_owned(),
            reserved_hosts: Vec::new(),
            default_certificate: None,
            trusted_proxies: Vec::new(),
            load_balancer_address: Ipv4Addr::LOCALHOST.into(),
            load_balancer_ports: None,
            max_ports_per_tenant: 8,
            max_connections: 8192,
            max_connections_per_tenant: 1024,
            max_unassigned_connections: 1024,
            first_request_timeout: Duration::from_secs(10),
            keep_alive_timeout: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(3600),
            wake_timeout: Duration::from_secs(120),
            endpoint_timeout: Duration::from_secs(5),
        }
    }
}
