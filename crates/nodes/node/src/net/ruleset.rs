//! Builds the node's nftables chains for Services, host ports, source NAT and NetworkPolicies. Does no I/O.
//!
//! The rules match addresses, so they work over any interface that connects the nodes.

use super::NetworkConfig;
use super::address::Protocol;
use super::nft::Field::{Destination, Source};
use super::nft::Statement::{self, In, InSet, Jump, NotIn, Ports};
use super::nft::{Chain, ChainKind, Hook, Rule, Set};
use super::policy::PolicyRules;
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::Duration;

pub(super) const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
const DNS_PORT: u16 = 53;

// The standard priorities of netfilter.
const RAW: i32 = -300;
const DESTINATION_NAT: i32 = -100;
pub(super) const FILTER: i32 = 0;
const SOURCE_NAT: i32 = 100;

/// An address and port whose connections are distributed over endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Forward {
    pub(super) protocol: Protocol,
    pub(super) frontend: SocketAddrV4,
    /// Restricts the forward to clients in this range.
    pub(super) clients: Option<Ipv4Net>,
    /// If there are none, connections are refused.
    pub(super) endpoints: Vec<SocketAddrV4>,
    pub(super) affinity: Option<Affinity>,
}

/// The endpoints of each ClusterIP that forwards all ports. A [`Forward`] with endpoints takes precedence.
pub(super) type AddressForwards = BTreeMap<Ipv4Addr, BTreeSet<Ipv4Addr>>;

/// Keeps each client address on one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Affinity {
    /// Identifies the Service port, whose ClusterIP and node port share their assignments.
    pub(super) key: String,
    /// A client that opens no connection for this long is assigned again.
    pub(super) timeout: Duration,
}

impl Forward {
    /// Returns a rule that applies `statements` to the connections of this forward.
    fn rule(&self, statements: impl IntoIterator<Item = Statement>) -> Rule {
        let clients = self.clients.map(|clients| In(Source, clients));
        match_destination(self.protocol, self.frontend).into_iter().chain(clients).chain(statements).collect()
    }

    fn dnat_rules(&self) -> Vec<Rule> {
        let (mut for_known_clients, mut for_new_clients) = (Vec::new(), Vec::new());
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            let mut actions = vec![Statement::Dnat(*endpoint)];
            if let Some(Affinity { key, timeout }) = &self.affinity {
                let clients = Set::Dynamic(format!("{key}/{endpoint}/{timeout:?}"));
                actions.insert(0, Statement::RememberSource(clients.clone(), *timeout));
                for_known_clients.push(self.rule([InSet(Source, clients)].into_iter().chain(actions.clone())));
            }
            let share = equal_share(self.endpoints.len() - index);
            for_new_clients.push(self.rule(share.into_iter().chain(actions)));
        }
        for_known_clients.extend(for_new_clients);
        for_known_clients
    }
}

/// Returns the condition that gives an endpoint an equal share of the connections that the earlier rules left.
fn equal_share(remaining_endpoints: usize) -> Option<Statement> {
    let remaining = u32::try_from(remaining_endpoints).unwrap_or(u32::MAX);
    (remaining > 1).then_some(Statement::OneIn(remaining))
}

fn destination_nat_rules(forwards: &[Forward], address_forwards: &AddressForwards) -> Vec<Rule> {
    let mut rules: Vec<Rule> = forwards.iter().flat_map(Forward::dnat_rules).collect();
    for (cluster_ip, endpoints) in address_forwards {
        for (index, endpoint) in endpoints.iter().enumerate() {
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let mut rule = vec![In(Destination, (*cluster_ip).into()), Ports(protocol, 1..=u16::MAX)];
                rule.extend(equal_share(endpoints.len() - index));
                rule.push(Statement::DnatAddress(*endpoint));
                rules.push(rule);
            }
        }
    }
    rules
}

/// Builds all chains of the node's table.
pub(super) fn build_chains(
    config: &NetworkConfig,
    forwards: &[Forward],
    address_forwards: &AddressForwards,
    policy: PolicyRules,
) -> Vec<Chain> {
    let skip_established = vec![Statement::Established, Statement::Return];
    let mut forward = vec![skip_established.clone(), vec![Jump("no-endpoints")]];
    // The VM's host filters outgoing traffic too, but cannot tell the traffic of Pods from that of the node.
    for registry in &config.host_registries {
        forward.push([match_destination(Protocol::Tcp, *registry), vec![Statement::Drop]].concat());
    }
    if !config.blocked_ranges.is_empty() {
        forward.push(vec![NotIn(Destination, config.cluster_cidr), Jump("blocked-ranges")]);
    }
    forward.extend([vec![Jump("policy-egress")], vec![Jump("policy-ingress")]]);
    // NetworkPolicies never block traffic between a Pod and its own node's address.
    let allow_node = vec![In(Destination, config.node_ip().into()), Statement::NotDnat, Statement::Return];
    let input = vec![skip_established.clone(), allow_node, vec![Jump("policy-egress")]];
    let output = vec![skip_established, vec![Statement::NotToLoopback, Jump("no-endpoints")]];
    // Pod interfaces route 127.0.0.0/8 for host ports. That must not expose the node's loopback listeners to Pods.
    let protect_loopback = vec![In(Destination, LOOPBACK), Statement::NotFromLoopback, Statement::Drop];
    let source_nat = source_nat_rules(config, forwards, address_forwards);
    let chains = [
        ("protect-loopback", ChainKind::Filter(Hook::Prerouting, RAW), vec![protect_loopback]),
        ("prerouting", ChainKind::Nat(Hook::Prerouting, DESTINATION_NAT), vec![vec![Jump("services")]]),
        ("output", ChainKind::Nat(Hook::Output, DESTINATION_NAT), vec![vec![Jump("services")]]),
        ("postrouting", ChainKind::Nat(Hook::Postrouting, SOURCE_NAT), source_nat),
        ("forward", ChainKind::Filter(Hook::Forward, FILTER), forward),
        ("input", ChainKind::Filter(Hook::Input, FILTER), input),
        ("output-filter", ChainKind::Filter(Hook::Output, FILTER), output),
        ("services", ChainKind::Regular, destination_nat_rules(forwards, address_forwards)),
        ("no-endpoints", ChainKind::Regular, reject_rules(config, forwards)),
        ("policy-egress", ChainKind::Regular, policy.egress),
        ("policy-ingress", ChainKind::Regular, policy.ingress),
    ];
    let mut chains = Vec::from(chains.map(|(name, kind, rules)| Chain { name, kind, rules }));
    if !config.blocked_ranges.is_empty() {
        chains.push(Chain { name: "blocked-ranges", kind: ChainKind::Regular, rules: blocking_rules(config) });
    }
    chains
}

/// The rules follow destination NAT, so they also cover a Service whose endpoint is in a blocked range.
fn blocking_rules(config: &NetworkConfig) -> Vec<Rule> {
    let mut rules = nameserver_exceptions(config);
    rules.extend(config.blocked_ranges.iter().map(|range| vec![In(Destination, *range), Statement::Drop]));
    rules
}

/// Returns the rules that leave a chain for the queries to the node's DNS servers.
pub(super) fn nameserver_exceptions(config: &NetworkConfig) -> Vec<Rule> {
    let mut rules = Vec::new();
    for nameserver in &config.nameservers {
        let IpAddr::V4(address) = nameserver else { continue };
        for protocol in [Protocol::Udp, Protocol::Tcp] {
            let is_query = match_destination(protocol, SocketAddrV4::new(*address, DNS_PORT));
            rules.push([is_query, vec![Statement::Return]].concat());
        }
    }
    rules
}

/// Builds the chains that end stale UDP flows on a kernel that cannot delete conntrack entries.
///
/// A client whose datagram goes to a former endpoint is blocked from that frontend for `block_time`. Its datagrams are
/// dropped before conntrack sees them, so the entry expires, and the next datagram is translated again.
pub(super) fn build_flow_expiry_chains(forwards: &[Forward], block_time: Duration) -> Vec<Chain> {
    let (mut detect, mut block) = (Vec::new(), Vec::new());
    for (frontend, endpoints) in super::conntrack::udp_endpoints(forwards) {
        let clients = Set::Dynamic(format!("stale/{frontend}"));
        let addresses = Set::Fixed(endpoints.iter().map(|endpoint| *endpoint.ip()).collect());
        detect.push(vec![
            Ports(Protocol::Udp, 0..=u16::MAX),
            Statement::SentTo(frontend),
            Statement::NotInSet(Destination, addresses),
            // The first datagram to a frontend without endpoints is not translated, and is rejected later.
            NotIn(Destination, (*frontend.ip()).into()),
            Statement::RememberSource(clients.clone(), block_time),
        ]);
        block
            .push([match_destination(Protocol::Udp, frontend), vec![InSet(Source, clients), Statement::Drop]].concat());
    }
    let jump = |chain| vec![vec![Jump(chain)]];
    let chains = [
        ("stale-block-prerouting", ChainKind::Filter(Hook::Prerouting, RAW), jump("stale-block")),
        ("stale-block-output", ChainKind::Filter(Hook::Output, RAW), jump("stale-block")),
        ("stale-detect-prerouting", ChainKind::Filter(Hook::Prerouting, FILTER), jump("stale-detect")),
        ("stale-detect-output", ChainKind::Filter(Hook::Output, FILTER), jump("stale-detect")),
        ("stale-block", ChainKind::Regular, block),
        ("stale-detect", ChainKind::Regular, detect),
    ];
    chains.map(|(name, kind, rules)| Chain { name, kind, rules }).into()
}

/// Returns the conditions that match packets to an address and port.
pub(super) fn match_destination(protocol: Protocol, destination: SocketAddrV4) -> Rule {
    vec![In(Destination, (*destination.ip()).into()), Ports(protocol, destination.port()..=destination.port())]
}

/// Rejects packets that still have a Service's address after destination NAT.
fn reject_rules(config: &NetworkConfig, forwards: &[Forward]) -> Vec<Rule> {
    let external = forwards.iter().filter(|forward| !config.service_cidr.contains(forward.frontend.ip()));
    let without_endpoints = external.filter(|forward| forward.endpoints.is_empty());
    let rules = without_endpoints.map(|forward| forward.rule([Statement::Reject]));
    rules.chain([vec![In(Destination, config.service_cidr), Statement::Reject]]).collect()
}

/// Rewrites the source address only where replies would otherwise not return through this node.
fn source_nat_rules(config: &NetworkConfig, forwards: &[Forward], address_forwards: &AddressForwards) -> Vec<Rule> {
    let (cluster, local) = (config.cluster_cidr, config.pod_cidr);
    let use_node_ip = || Statement::Snat(config.node_ip());
    let mut rules = vec![
        // Traffic that leaves the cluster.
        vec![In(Source, cluster), NotIn(Destination, cluster), Statement::NotToLoopback, Statement::Masquerade],
        // Traffic from the node's loopback or uplink address.
        vec![NotIn(Source, cluster), In(Destination, cluster), use_node_ip()],
        // Traffic to a node port, if both the client and the endpoint are on other nodes.
        vec![NotIn(Source, local), In(Destination, cluster), NotIn(Destination, local), use_node_ip()],
    ];
    // Hairpin traffic: a Pod that reaches itself through a Service or a host port.
    let endpoints = forwards.iter().flat_map(|forward| &forward.endpoints).map(|endpoint| *endpoint.ip());
    let endpoints = endpoints.chain(address_forwards.values().flatten().copied());
    for address in endpoints.filter(|address| local.contains(address)).collect::<BTreeSet<_>>() {
        rules.push(vec![In(Source, address.into()), In(Destination, address.into()), use_node_ip()]);
    }
    rules
}
