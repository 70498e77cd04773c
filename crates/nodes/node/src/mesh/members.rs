//! Selects a node's peers in the Pod mesh (the encrypted network between hosts) from its cluster's Node objects.
//!
//! A *rented* node runs on a third party's host and writes its own Node, so its Pod CIDR is validated here.

use crate::watch::Change;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use links::Ticket;
use links::mesh::{Ipv4Net, Peers};
use std::collections::{BTreeMap, BTreeSet};

/// The Node annotation that holds the node's *ticket*: its public key and relay servers.
pub(super) const TICKET_ANNOTATION: &str = "socialweb.computer/mesh-ticket";
/// The Node annotation that holds the private CA of these relays, if any. A relay sees only encrypted packets, so a
/// wrong CA discloses nothing.
pub(super) const RELAY_CA_ANNOTATION: &str = "socialweb.computer/mesh-relay-ca";
/// The Node annotation that identifies the host of a local node, if the control plane runs on several.
pub(super) const HOST_ANNOTATION: &str = "socialweb.computer/mesh-host";
const PROVIDER_LABEL: &str = "socialweb.computer/provider";
/// The values of [`PROVIDER_LABEL`] on rented nodes.
const REMOTE_PROVIDERS: [&str; 2] = ["market", "cloud"];

/// The node that this agent runs.
pub(super) struct OwnNode {
    pub(super) name: String,
    pub(super) pod_cidr: Ipv4Net,
    pub(super) cluster_cidr: Ipv4Net,
    pub(super) is_rented: bool,
    /// The ID of its host, once it is known.
    pub(super) host: Option<String>,
}

/// The fields of a Node that the mesh uses.
struct Member {
    created: Option<Time>,
    pod_cidr: Option<Ipv4Net>,
    ticket: Option<Ticket>,
    relay_ca_pem: Option<String>,
    is_rented: bool,
    host: Option<String>,
}

impl Member {
    /// Whether this is a local node on another host than the local node `own`.
    fn is_on_other_host(&self, own: &OwnNode) -> bool {
        self.host.as_ref().zip(own.host.as_ref()).is_some_and(|(host, own_host)| host != own_host)
    }
}

/// The cluster's Nodes, by name.
#[derive(Default)]
pub(super) struct Members(BTreeMap<String, Member>);

impl Members {
    pub(super) fn apply(&mut self, change: Change<Node>) {
        match change {
            Change::Listed(nodes) => self.0 = nodes.into_iter().map(to_entry).collect(),
            Change::Applied(node) => self.0.extend([to_entry(node)]),
            Change::Deleted(node) => drop(self.0.remove(&node.metadata.name.unwrap_or_default())),
        }
    }

    /// Whether the named Node exists without `ticket` in its annotation.
    pub(super) fn needs_ticket(&self, name: &str, ticket: &Ticket) -> bool {
        self.0.get(name).is_some_and(|member| member.ticket.as_ref() != Some(ticket))
    }

    /// Whether the Node of `own` exists without the ID of its host.
    pub(super) fn needs_host(&self, own: &OwnNode) -> bool {
        own.host.is_some() && self.0.get(&own.name).is_some_and(|member| member.host != own.host)
    }

    /// The names of the local nodes other than `own`.
    pub(super) fn other_local_nodes(&self, own: &OwnNode) -> BTreeSet<String> {
        let local = self.0.iter().filter(|(name, member)| !member.is_rented && **name != own.name);
        local.map(|(name, _)| name.clone()).collect()
    }

    /// Whether a local node runs on another host than `own`, even if it has no ticket yet.
    pub(super) fn spans_hosts(&self, own: &OwnNode) -> bool {
        self.0.values().any(|member| member.is_on_other_host(own))
    }

    /// Returns the relay CA of the Node that published `ticket`.
    pub(super) fn relay_ca_of(&self, ticket: &Ticket) -> Option<String> {
        self.0.values().find(|member| member.ticket.as_ref() == Some(ticket))?.relay_ca_pem.clone()
    }

    /// Returns the nodes that `own` reaches over the mesh. A CIDR that several Nodes claim belongs to the oldest.
    pub(super) fn peers_of(&self, own: &OwnNode) -> Peers {
        let mut members: Vec<_> = self.0.values().collect();
        members.sort_by_key(|member| &member.created);
        let (mut claimed, mut peers) = (BTreeSet::from([own.pod_cidr]), Peers::new());
        for member in members {
            // Distinct CIDRs of equal length cannot overlap.
            if let Some(cidr) = member.pod_cidr
                && cidr.prefix_len() == own.pod_cidr.prefix_len()
                && own.cluster_cidr.contains(&cidr)
                && claimed.insert(cidr)
                && (own.is_rented || member.is_rented || member.is_on_other_host(own))
                && let Some(ticket) = &member.ticket
            {
                peers.insert(cidr, ticket.clone());
            }
        }
        peers
    }
}

fn to_entry(Node { metadata, spec, .. }: Node) -> (String, Member) {
    let mut annotations = metadata.annotations.unwrap_or_default();
    let provider = metadata.labels.unwrap_or_default().remove(PROVIDER_LABEL).unwrap_or_default();
    let member = Member {
        created: metadata.creation_timestamp,
        pod_cidr: spec.and_then(|spec| Some(spec.pod_cidr?.parse::<Ipv4Net>().ok()?.trunc())),
        ticket: annotations.get(TICKET_ANNOTATION).and_then(|text| text.parse().ok()),
        relay_ca_pem: annotations.remove(RELAY_CA_ANNOTATION),
        host: annotations.remove(HOST_ANNOTATION),
        is_rented: REMOTE_PROVIDERS.contains(&provider.as_str()),
    };
    (metadata.name.unwrap_or_default(), member)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ticket(number: u8) -> Ticket {
        Ticket::new(links::SecretKey::from_bytes(&[number; 32]).public(), [])
    }

    /// Nodes with higher numbers are newer, and their names sort first.
    fn node(number: u8, provider: &str, pod_cidr: &str) -> Node {
        let metadata = json!({
            "name": format!("node-{}", 9 - number), "creationTimestamp": format!("2026-01-01T00:00:0{number}Z"),
            "labels": {PROVIDER_LABEL: provider}, "annotations": {TICKET_ANNOTATION: ticket(number)},
        });
        serde_json::from_value(json!({"metadata": metadata, "spec": {"podCIDR": pod_cidr}})).unwrap()
    }

    /// Returns the peers of the node with the CIDR `10.244.0.0/24`.
    fn peers(members: &Members, own_provider: &str) -> Vec<Ticket> {
        let [pod_cidr, cluster_cidr] = ["10.244.0.0/24", "10.244.0.0/16"].map(|cidr| cidr.parse().unwrap());
        let (is_rented, host) = (own_provider == "market", Some("first".to_owned()));
        let own = OwnNode { name: "own".into(), pod_cidr, cluster_cidr, is_rented, host };
        members.peers_of(&own).into_values().collect()
    }

    #[test]
    fn a_cloud_node_is_a_peer_of_a_local_one() {
        let mut members = Members::default();
        members.apply(Change::Applied(node(2, "cloud", "10.244.2.0/24")));
        assert_eq!(peers(&members, "host"), [ticket(2)]);
    }

    #[test]
    fn two_nodes_are_peers_if_either_is_rented() {
        let (mut members, rented) = (Members::default(), node(2, "market", "10.244.2.0/24"));
        members.apply(Change::Listed(vec![node(1, "local", "10.244.1.0/24"), rented.clone()]));
        assert_eq!(peers(&members, "market"), [ticket(1), ticket(2)]);
        assert_eq!(peers(&members, "local"), [ticket(2)]);
        members.apply(Change::Deleted(rented));
        assert_eq!(peers(&members, "local"), []);
    }

    #[test]
    fn local_nodes_are_peers_if_their_hosts_differ() {
        let on_host = |number, host: &str| {
            let mut node = node(number, "local", &format!("10.244.{number}.0/24"));
            node.metadata.annotations.get_or_insert_default().insert(HOST_ANNOTATION.to_owned(), host.to_owned());
            node
        };
        let mut members = Members::default();
        let without_host = node(3, "local", "10.244.3.0/24");
        members.apply(Change::Listed(vec![on_host(1, "first"), on_host(2, "second"), without_host]));
        assert_eq!(peers(&members, "local"), [ticket(2)]);
    }

    #[test]
    fn overlapping_and_external_cidrs_are_ignored() {
        let mut members = Members::default();
        members.apply(Change::Applied(node(1, "local", "10.244.1.0/24")));
        for cidr in
            ["10.244.0.0/24", "10.244.1.0/24", "10.244.1.9/24", "10.244.1.0/25", "10.96.0.0/24", "0.0.0.0/0", ""]
        {
            members.apply(Change::Applied(node(2, "market", cidr)));
            assert_eq!(peers(&members, "market"), [ticket(1)], "{cidr}");
            assert_eq!(peers(&members, "local"), [], "{cidr}");
        }
    }
}
