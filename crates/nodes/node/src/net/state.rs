//! The cached objects that determine the node's DNS records and firewall rules.

use super::NetworkConfig;
use super::dns::Zone;
use super::host_ports::{HostPort, container_ports, host_ports};
use super::nft::{Chain, Table};
use super::policy::{PolicyCompiler, dns_peer};
use super::ruleset::{AddressForwards, Forward, build_chains, build_flow_expiry_chains};
use super::services::{Readiness, ServiceEndpoints};
use crate::boot::modules::Modules;
use crate::watch::Change;
use controller_runtime::ApiResource;
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use node_api::peers::{PeerPort, PodPeer};
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The key is the namespace and the name.
pub(super) type ReadinessByService = BTreeMap<(String, String), Readiness>;

/// The watched objects of one kind.
#[derive(Debug, Default)]
pub(super) struct Cache<K> {
    /// The objects by namespace and name.
    pub(super) objects: BTreeMap<(String, String), K>,
    /// The highest resource version of any object so far, or `None` before the first list.
    pub(super) version: Option<u64>,
}

impl<K: ApiResource> Cache<K> {
    pub(super) fn apply(&mut self, change: Change<K>) {
        let key = |object: &K| {
            let metadata = object.metadata();
            (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
        };
        let version = match &change {
            Change::Listed(objects) => highest_version(objects),
            Change::Applied(object) | Change::Deleted(object) => highest_version(std::slice::from_ref(object)),
        };
        self.version = self.version.max(Some(version));
        match change {
            Change::Listed(listed) => self.objects = listed.into_iter().map(|object| (key(&object), object)).collect(),
            Change::Applied(object) => drop(self.objects.insert(key(&object), object)),
            Change::Deleted(object) => drop(self.objects.remove(&key(&object))),
        }
    }
}

/// Returns the highest resource version of the objects, or zero if there are none.
pub(super) fn highest_version<K: ApiResource>(objects: &[K]) -> u64 {
    objects.iter().filter_map(|object| object.metadata().resource_version.as_ref()?.parse().ok()).max().unwrap_or(0)
}

/// A Pod that has a network namespace on this node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LocalPod {
    pub(super) peer: PodPeer,
    host_ports: Vec<HostPort>,
}

impl LocalPod {
    pub(super) fn new(pod: &Pod, address: Ipv4Addr) -> Self {
        let named_ports = container_ports(pod).filter_map(|port| {
            let container_port = u16::try_from(port.container_port).ok()?;
            Some(PeerPort { name: port.name.clone()?, protocol: port.protocol.clone(), container_port })
        });
        let peer = PodPeer {
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            address,
            ports: named_ports.collect(),
        };
        Self { peer, host_ports: host_ports(pod).collect() }
    }
}

#[derive(Debug, Default)]
pub(super) struct NetworkState {
    pub(super) services: Cache<Service>,
    pub(super) slices: Cache<EndpointSlice>,
    pub(super) policies: Cache<NetworkPolicy>,
    pub(super) namespaces: Cache<Namespace>,
    /// The cluster's Pods by UID, as the API server reports them.
    pub(super) peers: BTreeMap<String, PodPeer>,
    pub(super) local_pods: BTreeMap<Ipv4Addr, LocalPod>,
    /// Increases with every change.
    pub(super) generation: u64,
}

impl NetworkState {
    fn services(&self) -> impl Iterator<Item = ServiceEndpoints<'_>> {
        let mut slices_by_service: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((namespace, _), slice) in &self.slices.objects {
            let service = slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"));
            slices_by_service.entry((namespace, service)).or_default().push(slice);
        }
        self.services.objects.iter().filter_map(move |((namespace, name), service)| {
            let slices = slices_by_service.remove(&(namespace, Some(name))).unwrap_or_default();
            Some(ServiceEndpoints {
                namespace,
                name,
                metadata: &service.metadata,
                spec: service.spec.as_ref()?,
                slices,
            })
        })
    }

    pub(super) fn zone(&self, config: &NetworkConfig) -> Zone {
        let mut zone = Zone::new(&config.cluster_domain, vec![config.cluster_cidr, config.service_cidr]);
        for service in self.services() {
            service.add_records(&mut zone);
            let is_service = |name: &str| self.services.objects.contains_key(&(service.namespace.into(), name.into()));
            service.add_aliases(&mut zone, is_service);
        }
        zone
    }

    pub(super) fn readiness(&self) -> ReadinessByService {
        self.services().map(|service| ((service.namespace.into(), service.name.into()), service.readiness())).collect()
    }

    pub(super) fn ruleset(&self, config: &NetworkConfig) -> Ruleset {
        let mut forwards: Vec<_> = self.services().flat_map(|service| service.forwards(config)).collect();
        for (address, pod) in &self.local_pods {
            forwards.extend(pod.host_ports.iter().flat_map(|port| port.forwards(config.node_ip(), *address)));
        }
        // A user's rule for the API server's address would cut the agent off, and could then never be removed.
        forwards.retain(|forward| Some(forward.frontend) != config.api_server);
        // For local addresses, the node's own records are newer than the API server's.
        let remote_pods = self.peers.values().filter(|peer| !config.pod_cidr.contains(&peer.address));
        let dns = dns_peer(config);
        let namespaces = self.namespaces.objects.iter();
        let api_service = self.services().find(ServiceEndpoints::is_api_server);
        let compiler = PolicyCompiler {
            config,
            api_addresses: api_service.map(|service| service.published_addresses()).unwrap_or_default(),
            policies: self.policies.objects.values().collect(),
            pods: self.local_pods.values().map(|pod| &pod.peer).chain(remote_pods).chain([&dns]).collect(),
            namespace_labels: namespaces
                .filter_map(|((_, name), namespace)| Some((name.as_str(), namespace.metadata.labels.as_ref()?)))
                .collect(),
        };
        let address_forwards = self.services().filter_map(|service| service.address_forward(config)).collect();
        let chains = build_chains(config, &forwards, &address_forwards, compiler.compile());
        Ruleset { forwards, address_forwards, chains }
    }
}

/// The node's nftables chains, and the Service and host port mappings (*forwards*) that they implement.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ruleset {
    pub(super) forwards: Vec<Forward>,
    pub(super) address_forwards: AddressForwards,
    chains: Vec<Chain>,
}

const TABLE: &str = "socialweb";

/// The kernel's default lifetime of an idle conntrack entry for a UDP flow with replies.
const DEFAULT_UDP_STREAM_TIMEOUT: Duration = Duration::from_secs(120);

/// The rules that are in the kernel.
#[derive(Debug)]
pub(super) struct Firewall {
    table: Table,
    can_delete_flows: bool,
    applied: Ruleset,
}

impl Firewall {
    /// `can_delete_flows` is whether the kernel has conntrack's netlink interface.
    pub(super) fn new(can_delete_flows: bool) -> Self {
        Self { table: Table::named(TABLE), can_delete_flows, applied: Ruleset::default() }
    }

    /// Whether `ruleset` needs no write. The kernel may have applied a write whose acknowledgement was lost.
    pub(super) fn is_known_to_have(&self, ruleset: &Ruleset) -> bool {
        self.table.is_known() && self.applied == *ruleset
    }

    /// Replaces the rules. After a failure, the kernel has either the previous or the new rules. Blocks.
    pub(super) fn apply(&mut self, ruleset: Ruleset) -> io::Result<()> {
        Modules::system().load("nft")?;
        Modules::system().load("nft-filter")?;
        if self.can_delete_flows {
            self.table.write(&ruleset.chains)?;
        } else {
            // The parameters do not exist until the first rules have loaded conntrack, or on a kernel without sysctls.
            let timeout = super::conntrack::shorten_udp_timeout().unwrap_or(DEFAULT_UDP_STREAM_TIMEOUT);
            let expiry_chains = build_flow_expiry_chains(&ruleset.forwards, timeout + Duration::from_secs(1));
            self.table.write(&[ruleset.chains.as_slice(), &expiry_chains].concat())?;
        }
        let previous = std::mem::replace(&mut self.applied, ruleset);
        if previous.chains.is_empty() {
            crate::boot::limits::raise_conntrack();
        }
        if self.can_delete_flows
            && !previous.chains.is_empty()
            && let Err(error) = super::conntrack::delete_stale_flows(&previous, &self.applied)
        {
            tracing::warn!(%error, "cannot delete stale UDP flows");
        }
        Ok(())
    }
}
