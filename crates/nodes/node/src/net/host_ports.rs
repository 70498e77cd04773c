//! The ports that a Pod claims on its node with `hostPort`.

use super::address::Protocol;
use super::ruleset::Forward;
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    protocol: Protocol,
    /// `None` stands for all addresses of the node.
    host_ip: Option<IpAddr>,
    host_port: u16,
    container_port: u16,
}

/// Returns the ports of a Pod's app containers and sidecars.
pub(super) fn container_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    let containers = pod.spec.iter().flat_map(|spec| {
        let init_containers = spec.init_containers.iter().flatten();
        spec.containers.iter().chain(init_containers.filter(|init| init.restart_policy.as_deref() == Some("Always")))
    });
    containers.flat_map(|container| container.ports.iter().flatten())
}

pub(crate) fn host_ports(pod: &Pod) -> impl Iterator<Item = HostPort> {
    container_ports(pod).filter_map(|port| {
        let host_ip = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        Some(HostPort {
            protocol: Protocol::from_field(port.protocol.as_deref()),
            host_ip: host_ip.filter(|address| *address != Ipv4Addr::UNSPECIFIED),
            host_port: u16::try_from(port.host_port?).ok().filter(|number| *number != 0)?,
            container_port: u16::try_from(port.container_port).ok()?,
        })
    })
}

impl HostPort {
    pub(crate) fn conflicts_with(self, other: Self) -> bool {
        (self.protocol, self.host_port) == (other.protocol, other.host_port)
            && self.host_ip.zip(other.host_ip).is_none_or(|(first, second)| first == second)
    }

    /// Forwards the port to the Pod. A `hostIP` that the node does not own gets no rule, so that a Pod cannot intercept
    /// traffic to other machines.
    pub(super) fn forwards(self, node_ip: Ipv4Addr, pod_ip: Ipv4Addr) -> impl Iterator<Item = Forward> {
        let addresses = match self.host_ip {
            None => vec![node_ip, Ipv4Addr::LOCALHOST],
            Some(IpAddr::V4(address)) if address == node_ip || address.is_loopback() => vec![address],
            Some(_) => Vec::new(),
        };
        addresses.into_iter().map(move |address| Forward {
            protocol: self.protocol,
            frontend: SocketAddrV4::new(address, self.host_port),
            clients: None,
            endpoints: vec![SocketAddrV4::new(pod_ip, self.container_port)],
            affinity: None,
        })
    }
}
