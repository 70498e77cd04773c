//! Node networking: the uplink, Pod interfaces, Services, NetworkPolicies and cluster DNS.

pub(crate) mod address;
pub(crate) mod cluster;
mod connection_limits;
pub(crate) mod conntrack;
pub(crate) mod controller;
mod dns;
pub(crate) mod dns_names;
pub(crate) mod dns_server;
pub(crate) mod dns_upstream;
pub(crate) mod host_ports;
pub(crate) mod link;
mod nft;
pub(crate) mod outbound;
pub(crate) mod pods;
mod policy;
mod ruleset;
mod services;
mod state;

#[cfg(test)]
mod dns_tests;
#[cfg(test)]
mod kernel_tests;
#[cfg(test)]
mod tests;

pub(crate) use os_linux::netlink;

use ipnet::Ipv4Net;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

/// The names and addresses that are fixed for the lifetime of a node.
#[derive(Clone, Debug)]
pub(crate) struct NetworkConfig {
    pub(crate) node_name: String,
    /// The range of this node's Pods.
    pub(crate) pod_cidr: Ipv4Net,
    /// The range of all nodes' Pods.
    pub(crate) cluster_cidr: Ipv4Net,
    pub(crate) service_cidr: Ipv4Net,
    pub(crate) cluster_domain: String,
    /// The Service address on which the node itself serves DNS.
    pub(crate) cluster_dns: Ipv4Addr,
    /// The target of the `kubernetes` Service, if the node reaches the API server at an IPv4 address.
    pub(crate) api_server: Option<SocketAddrV4>,
    /// Image registries on the VM's host, which the node may reach and its Pods may not.
    pub(crate) host_registries: Vec<SocketAddrV4>,
    /// The ranges that Pods must not reach outside their cluster, such as that of a cloud's metadata service.
    pub(crate) blocked_ranges: Vec<Ipv4Net>,
    /// The node's DNS servers. Pods may query them even in a blocked range.
    pub(crate) nameservers: Vec<IpAddr>,
}

impl NetworkConfig {
    /// The node's `InternalIP`, which is also the gateway of its Pods.
    fn node_ip(&self) -> Ipv4Addr {
        address::nth_address(self.pod_cidr, 1).unwrap_or(self.pod_cidr.network())
    }
}
