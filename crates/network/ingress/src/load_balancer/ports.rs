//! The index of the public TCP ports that the Cluster objects record, across all clusters and replicas.
//!
//! Ports are limited per *tenant*: the account that owns a cluster, or the cluster itself if the operator owns it.

use crate::limits::tenant_of;
use api::Cluster;
use controller_runtime::ObjectKey;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::RangeInclusive;

/// One port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) service: ObjectKey,
    pub(super) port: i32,
}

/// The public port of each target of one cluster.
pub(super) type Assignments = BTreeMap<Target, u16>;

pub(super) struct PortIndex {
    range: RangeInclusive<u16>,
    /// No set is empty.
    targets: BTreeMap<u16, BTreeSet<Target>>,
    tenant_hasher: RandomState,
}

impl PortIndex {
    pub(super) fn new(range: RangeInclusive<u16>) -> Self {
        Self { range, targets: BTreeMap::new(), tenant_hasher: RandomState::new() }
    }

    /// Applies a change of a Cluster, and returns the ports that it affects.
    pub(super) fn update(&mut self, before: Option<&Cluster>, after: Option<&Cluster>) -> Vec<u16> {
        let [before, after] =
            [before, after].map(|cluster| cluster.map(|cluster| self.recorded(cluster)).unwrap_or_default());
        if before == after {
            return Vec::new();
        }
        let affected = before.values().chain(after.values()).copied().collect();
        for (target, port) in before {
            if self.targets.get_mut(&port).is_some_and(|targets| targets.remove(&target) && targets.is_empty()) {
                self.targets.remove(&port);
            }
        }
        for (target, port) in after {
            self.targets.entry(port).or_default().insert(target);
        }
        affected
    }

    /// Returns the ports in a Cluster's status, except those that are now outside the range.
    pub(super) fn recorded(&self, cluster: &Cluster) -> Assignments {
        let cluster_name = cluster.status.logical_cluster.as_deref().unwrap_or_default();
        let assignments = cluster.status.load_balancers.iter().filter_map(|record| {
            let public_port = u16::try_from(record.port).ok().filter(|port| self.range.contains(port))?;
            let service = ObjectKey::new(cluster_name, &*record.namespace, &*record.service);
            Some((Target { service, port: record.service_port }, public_port))
        });
        assignments.collect()
    }

    /// Returns the target of a port. A port that is recorded twice has none, so that no tenant gets another's traffic.
    pub(super) fn target(&self, port: u16) -> Option<&Target> {
        self.targets.get(&port).filter(|targets| targets.len() == 1)?.first()
    }

    /// Returns the targets of a port if there are several.
    pub(super) fn rivals(&self, port: u16) -> impl Iterator<Item = &Target> {
        self.targets.get(&port).filter(|targets| targets.len() > 1).into_iter().flatten()
    }

    /// Counts the ports of the other clusters of a cluster's tenant.
    pub(super) fn count_of_siblings(&self, cluster: &str) -> usize {
        let clusters = self.targets.values().flatten().map(|target| &*target.service.cluster);
        clusters.filter(|other| *other != cluster && tenant_of(other) == tenant_of(cluster)).count()
    }

    /// Returns the unrecorded ports. They start at a random one, so that a tenant cannot choose a port that another
    /// tenant has just released.
    pub(super) fn free_ports(&self) -> impl Iterator<Item = u16> {
        self.free_ports_from(rand::random())
    }

    /// Like [`Self::free_ports`], in an order that stays the same for a tenant while this process runs.
    pub(super) fn free_ports_for(&self, tenant: &str) -> impl Iterator<Item = u16> {
        self.free_ports_from(self.tenant_hasher.hash_one(tenant))
    }

    fn free_ports_from(&self, seed: u64) -> impl Iterator<Item = u16> {
        let (first, last) = (*self.range.start(), *self.range.end());
        let start = first + (seed % (u64::from(last - first) + 1)) as u16;
        (start..=last).chain(first..start).filter(|port| !self.targets.contains_key(port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::ingress::LoadBalancerPort;

    fn cluster(name: &str, ports: &[i32]) -> Cluster {
        let mut cluster = Cluster::default();
        cluster.status.logical_cluster = Some(name.to_owned());
        let record = |&port: &i32| LoadBalancerPort { port, service_port: port, ..LoadBalancerPort::default() };
        cluster.status.load_balancers = ports.iter().map(record).collect();
        cluster
    }

    #[test]
    fn a_port_that_two_clusters_record_serves_neither() {
        let mut index = PortIndex::new(10..=12);
        let (first, second) = (cluster("a-0123456789abcdef", &[10, 11, 99]), cluster("b-0123456789abcdef", &[11]));
        assert_eq!(index.update(None, Some(&first)), [10, 11]);
        index.update(None, Some(&second));
        assert_eq!([10, 11, 99].map(|port| index.target(port).is_some()), [true, false, false]);
        assert_eq!((index.rivals(11).count(), index.count_of_siblings("b-0123456789abcdef")), (2, 2));
        assert_eq!(index.free_ports().collect::<Vec<_>>(), [12]);

        index.update(Some(&first), None);
        assert_eq!(&*index.target(11).unwrap().service.cluster, "b-0123456789abcdef");
        assert_eq!(index.free_ports().collect::<BTreeSet<_>>(), BTreeSet::from([10, 12]));
    }

    #[test]
    fn a_tenant_gets_its_released_port_again() {
        let mut index = PortIndex::new(1..=u16::MAX);
        let port = index.free_ports_for("a").next().unwrap();
        let holder = cluster("a", &[port.into()]);
        index.update(None, Some(&holder));
        assert_ne!(index.free_ports_for("a").next(), Some(port));
        index.update(Some(&holder), None);
        assert_eq!(index.free_ports_for("a").next(), Some(port));
    }
}
