//! Compiles NetworkPolicies to nftables rules. Does no I/O.
//!
//! Each node filters only for its own Pods: egress where a connection starts, and ingress where it ends. The rules see
//! packets after a Service address has been translated to an endpoint. A *subject* is a local Pod that a policy selects,
//! and a *peer* is the other end of a connection.

use super::NetworkConfig;
use super::address::{Protocol, subtract};
use super::nft::Field::{self, Destination, Source};
use super::nft::{Rule, Set, Statement};
use super::ruleset::match_destination;
use crate::selectors::{Labels, selects};
use ipnet::Ipv4Net;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use node_api::peers::{PeerPort, PodPeer};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

/// Rules that return for allowed packets and drop the others.
#[derive(Debug)]
pub(super) struct PolicyRules {
    pub(super) ingress: Vec<Rule>,
    pub(super) egress: Vec<Rule>,
}

/// The inputs of the compilation.
pub(super) struct PolicyCompiler<'a> {
    pub(super) config: &'a NetworkConfig,
    pub(super) policies: Vec<&'a NetworkPolicy>,
    /// The Pods of all nodes.
    pub(super) pods: Vec<&'a PodPeer>,
    pub(super) namespace_labels: BTreeMap<&'a str, &'a Labels>,
    /// The ClusterIP and the published endpoints of the `kubernetes` Service.
    pub(super) api_addresses: Vec<SocketAddrV4>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

/// The peers and ports of an ingress or egress rule. An empty list matches everything.
type AllowRule<'a> = (&'a [NetworkPolicyPeer], &'a [NetworkPolicyPort]);

/// Describes the node's DNS server as a CoreDNS Pod, so that the usual rules for allowing DNS select it.
pub(super) fn dns_peer(config: &NetworkConfig) -> PodPeer {
    let port = |name: &str, protocol: &str| PeerPort {
        name: name.into(),
        protocol: Some(protocol.into()),
        container_port: 53,
    };
    PodPeer {
        namespace: "kube-system".into(),
        labels: [("k8s-app".into(), "kube-dns".into())].into(),
        address: config.cluster_dns,
        ports: vec![port("dns", "UDP"), port("dns-tcp", "TCP")],
    }
}

impl PolicyCompiler<'_> {
    pub(super) fn compile(&self) -> PolicyRules {
        PolicyRules { ingress: self.rules(Direction::Ingress), egress: self.rules(Direction::Egress) }
    }

    fn rules(&self, direction: Direction) -> Vec<Rule> {
        let (subject_field, peer_field) = match direction {
            Direction::Ingress => (Destination, Source),
            Direction::Egress => (Source, Destination),
        };
        let mut rules = Vec::new();
        let mut api_clients = BTreeSet::new();
        let mut isolated = BTreeSet::new();
        for policy in &self.policies {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            let selector = policy.spec.as_ref().and_then(|spec| spec.pod_selector.as_ref());
            let mut subjects = self.select_pods(selector, |candidate| candidate == namespace);
            subjects.retain(|address| self.config.pod_cidr.contains(address));
            let Some(allow_rules) = allow_rules(policy, direction).filter(|_| !subjects.is_empty()) else { continue };
            isolated.extend(subjects.iter().copied());
            let is_subject = Statement::InSet(subject_field, Set::Fixed(subjects.clone()));
            for (peers, ports) in allow_rules {
                let port_matches = self.match_ports(ports);
                for peer_match in self.match_peers(namespace, peers, peer_field) {
                    for port_match in &port_matches {
                        let conditions = [peer_match.clone(), port_match.clone()].concat();
                        if self.matches_api_service(&conditions) {
                            api_clients.extend(subjects.iter().copied());
                        }
                        rules.push([vec![is_subject.clone()], conditions, vec![Statement::Return]].concat());
                    }
                }
            }
        }
        // The API server's real address differs between nodes, so policies are evaluated against its Service.
        if let Some(api_server) =
            self.config.api_server.filter(|_| direction == Direction::Egress && !isolated.is_empty())
        {
            let api_rules =
                [(api_clients, Statement::Return), (isolated.clone(), Statement::Drop)].map(|(pods, verdict)| {
                    [
                        match_destination(Protocol::Tcp, api_server),
                        vec![Statement::InSet(Source, Set::Fixed(pods)), verdict],
                    ]
                    .concat()
                });
            rules.splice(0..0, api_rules);
        }
        // A Pod can always reach itself, also through a Service.
        rules.extend(isolated.into_iter().map(|address| {
            vec![
                Statement::In(subject_field, address.into()),
                Statement::NotIn(peer_field, address.into()),
                Statement::Drop,
            ]
        }));
        rules
    }

    fn select_pods(&self, selector: Option<&LabelSelector>, in_namespace: impl Fn(&str) -> bool) -> BTreeSet<Ipv4Addr> {
        let pods = self.pods.iter().filter(|pod| in_namespace(&pod.namespace));
        pods.filter(|pod| selector.is_none_or(|selector| selects(selector, &pod.labels)))
            .map(|pod| pod.address)
            .collect()
    }

    /// Returns alternative lists of conditions, one of which a packet's peer must satisfy.
    fn match_peers(&self, policy_namespace: &str, peers: &[NetworkPolicyPeer], field: Field) -> Vec<Rule> {
        if peers.is_empty() {
            return vec![Vec::new()];
        }
        let mut alternatives = Vec::new();
        let mut addresses = BTreeSet::new();
        for peer in peers {
            let in_namespace = |namespace: &str| match &peer.namespace_selector {
                Some(selector) => self.namespace_labels.get(namespace).is_some_and(|labels| selects(selector, labels)),
                None => namespace == policy_namespace,
            };
            match &peer.ip_block {
                Some(block) => alternatives.extend(match_ip_block(block, field)),
                None => addresses.extend(self.select_pods(peer.pod_selector.as_ref(), in_namespace)),
            }
        }
        if !addresses.is_empty() {
            alternatives.push(vec![Statement::InSet(field, Set::Fixed(addresses))]);
        }
        alternatives
    }

    /// Returns alternative lists of conditions, one of which a packet's destination port must satisfy.
    fn match_ports(&self, ports: &[NetworkPolicyPort]) -> Vec<Rule> {
        if ports.is_empty() {
            return vec![Vec::new()];
        }
        let mut alternatives = Vec::new();
        for port in ports {
            let protocol = Protocol::from_field(port.protocol.as_deref());
            match &port.port {
                None => alternatives.push(vec![Statement::Ports(protocol, 0..=u16::MAX)]),
                Some(IntOrString::Int(first)) => {
                    if let [Ok(first), Ok(last)] = [*first, port.end_port.unwrap_or(*first)].map(u16::try_from) {
                        alternatives.push(vec![Statement::Ports(protocol, first..=last)]);
                    }
                }
                Some(IntOrString::String(name)) => alternatives.extend(self.match_named_port(protocol, name)),
            }
        }
        alternatives
    }

    /// A port name can stand for a different number in each destination Pod.
    fn match_named_port(&self, protocol: Protocol, name: &str) -> Vec<Rule> {
        let mut pods_by_number: BTreeMap<u16, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        for pod in &self.pods {
            for port in &pod.ports {
                if port.name == name && Protocol::from_field(port.protocol.as_deref()) == protocol {
                    pods_by_number.entry(port.container_port).or_default().insert(pod.address);
                }
            }
        }
        let to_conditions = |(number, pods)| {
            vec![Statement::InSet(Destination, Set::Fixed(pods)), Statement::Ports(protocol, number..=number)]
        };
        pods_by_number.into_iter().map(to_conditions).collect()
    }

    /// Whether the conditions of an egress rule match an address of the `kubernetes` Service.
    fn matches_api_service(&self, conditions: &Rule) -> bool {
        self.api_addresses.iter().any(|address| {
            conditions.iter().all(|condition| match condition {
                Statement::In(_, range) => range.contains(address.ip()),
                Statement::Ports(Protocol::Tcp, ports) => ports.contains(&address.port()),
                _ => false,
            })
        })
    }
}

/// Returns `None` if the policy does not restrict this direction. The API server defaults `policyTypes`.
fn allow_rules(policy: &NetworkPolicy, direction: Direction) -> Option<Vec<AllowRule<'_>>> {
    fn list<T>(field: &Option<Vec<T>>) -> &[T] {
        field.as_deref().unwrap_or_default()
    }
    let spec = policy.spec.as_ref()?;
    let (policy_type, rules) = match direction {
        Direction::Ingress => {
            ("Ingress", list(&spec.ingress).iter().map(|rule| (list(&rule.from), list(&rule.ports))).collect())
        }
        Direction::Egress => {
            ("Egress", list(&spec.egress).iter().map(|rule| (list(&rule.to), list(&rule.ports))).collect())
        }
    };
    list(&spec.policy_types).iter().any(|listed| listed == policy_type).then_some(rules)
}

/// Returns alternatives that together match the block, or none for an IPv6 block. The exceptions are subtracted here,
/// because the kernel limits the number of conditions in one rule.
fn match_ip_block(block: &IPBlock, field: Field) -> Vec<Rule> {
    let mut ranges: Vec<Ipv4Net> = block.cidr.parse().into_iter().collect();
    for exception in block.except.iter().flatten() {
        let Ok(exception) = exception.parse() else { return Vec::new() };
        ranges = ranges.into_iter().flat_map(|range| subtract(range, exception)).collect();
    }
    ranges.into_iter().map(|range| vec![Statement::In(field, range)]).collect()
}
