//! The nftables table that refuses the connections of Pods to destinations outside their cluster, and remembers them.
//!
//! The agent's own connections stay open, because they carry the Pod mesh, the volumes and direct pulls of images.

use crate::boot::modules::Modules;
use crate::net::NetworkConfig;
use crate::net::address::Protocol;
use crate::net::nft::Field::Destination;
use crate::net::nft::Statement::{self, In, Jump};
use crate::net::nft::{Chain, ChainKind, Hook, Table};
use crate::net::ruleset::{FILTER, LOOPBACK, match_destination, nameserver_exceptions};
use ipnet::Ipv4Net;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const TABLE: &str = "socialweb-outbound";
/// Before the NetworkPolicies, which would drop a packet without a report.
const PRIORITY: i32 = FILTER - 1;
/// A connection that is not tried for this long is reported again at its next attempt.
const MEMORY_TIME: Duration = Duration::from_secs(60);

/// The rules that are in the kernel.
#[derive(Debug)]
pub(in crate::net) struct Rules(Table);

impl Rules {
    /// Replaces the rules with none. Blocks.
    pub(in crate::net) fn allow() -> io::Result<Self> {
        Self::write(&[])
    }

    /// Replaces the rules with those that block. `pods_cgroup` extends them to the Pods on the node's network, for which
    /// the kernel needs the module `nft_socket`. Blocks.
    pub(in crate::net) fn block(config: &NetworkConfig, pods_cgroup: Option<&Path>) -> io::Result<Self> {
        Self::write(&build_chains(config, pods_cgroup.map(match_cgroup).transpose()?))
    }

    fn write(chains: &[Chain]) -> io::Result<Self> {
        Modules::system().load("nft")?;
        Modules::system().load("nft-filter")?;
        let mut table = Table::named(TABLE);
        table.write(chains)?;
        Ok(Self(table))
    }

    /// Lists the source and the destination of the recently refused connections. Blocks.
    pub(in crate::net) fn refused_connections(&self) -> io::Result<Vec<(Ipv4Addr, SocketAddrV4)>> {
        self.0.remembered_connections()
    }
}

/// A cgroup's ID is its inode number, and its level is its depth in the file system.
fn match_cgroup(cgroup: &Path) -> io::Result<Statement> {
    std::fs::create_dir_all(cgroup)?;
    let metadata = cgroup.metadata()?;
    let mut level = 0;
    for ancestor in cgroup.ancestors().skip(1) {
        if ancestor.metadata()?.dev() != metadata.dev() {
            break;
        }
        level += 1;
    }
    Ok(Statement::FromCgroup { level, id: metadata.ino() })
}

fn inside_ranges(config: &NetworkConfig) -> [Ipv4Net; 3] {
    [config.cluster_cidr, config.service_cidr, LOOPBACK]
}

/// Whether an address belongs to the cluster or to this node.
pub(super) fn is_inside(config: &NetworkConfig, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => inside_ranges(config).iter().any(|range| range.contains(&address)),
        IpAddr::V6(address) => address.is_loopback(),
    }
}

/// The rules follow destination NAT, so they also cover a Service whose endpoint is outside. They apply to each packet,
/// so they also end the connections that were open before.
fn build_chains(config: &NetworkConfig, is_from_pod: Option<Statement>) -> Vec<Chain> {
    let mut check = Vec::from(inside_ranges(config).map(|range| vec![In(Destination, range), Statement::Return]));
    check.extend(nameserver_exceptions(config));
    if let Some(api_server) = config.api_server {
        // Only the Service `kubernetes` leads there, because the same port can serve the sites of other clusters.
        let is_api = match_destination(Protocol::Tcp, api_server);
        check.push([is_api.clone(), vec![Statement::NotDnat, Jump("refuse")]].concat());
        check.push([is_api, vec![Statement::Return]].concat());
    }
    check.push(vec![Jump("refuse")]);

    let remember =
        |protocol| vec![Statement::Ports(protocol, 0..=u16::MAX), Statement::RememberConnection(MEMORY_TIME)];
    let refuse = vec![remember(Protocol::Tcp), remember(Protocol::Udp), vec![Statement::Reject]];
    let output = is_from_pod.map(|is_from_pod| vec![is_from_pod, Statement::NotToLoopback, Jump("check")]);
    let chains = [
        ("forward", ChainKind::Filter(Hook::Forward, PRIORITY), vec![vec![Jump("check")]]),
        ("output", ChainKind::Filter(Hook::Output, PRIORITY), Vec::from_iter(output)),
        ("check", ChainKind::Regular, check),
        ("refuse", ChainKind::Regular, refuse),
    ];
    chains.map(|(name, kind, rules)| Chain { name, kind, rules }).into()
}
