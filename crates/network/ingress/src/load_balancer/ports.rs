//! The table of public TCP ports that are assigned to LoadBalancer Services, across all clusters.
//!
//! Ports are limited per *tenant*: the account that owns a cluster, or the cluster itself if the operator owns it.

use super::forwarder::Forwarder;
use crate::context::Context;
use crate::limits::tenant_of;
use api::ingress::LoadBalancerPort;
use controller_runtime::ObjectKey;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Limits the unassigned ports that one assignment tries, in case other programs use them.
const MAX_BIND_ATTEMPTS: usize = 32;

/// One port of a Service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) service: ObjectKey,
    pub(super) port: i32,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum AssignError {
    #[error("only TCP is supported")]
    NotTcp,
    #[error("the limit of {0} LoadBalancer port(s) is reached; delete a Service, or use an Ingress")]
    LimitReached(usize),
    #[error("the server has no free port; ask the operator to extend --load-balancer-ports")]
    Exhausted,
    #[error("the server cannot listen on port {0}: {1}")]
    Bind(u16, std::io::Error),
}

struct Assignment {
    public_port: u16,
    /// `None` after a server restart, until the port is bound again.
    forwarder: Option<Forwarder>,
}

pub(super) struct PortTable {
    context: Arc<Context>,
    range: RangeInclusive<u16>,
    assignments: BTreeMap<Target, Assignment>,
}

impl PortTable {
    /// Reserves the ports that the Cluster objects record, unless they are now outside `range`.
    pub(super) fn restore(context: Arc<Context>, range: RangeInclusive<u16>) -> Self {
        let mut assignments = BTreeMap::new();
        for (_, cluster) in context.cluster_objects.store().all() {
            let cluster_name = cluster.status.logical_cluster.as_deref().unwrap_or_default();
            for record in &cluster.status.load_balancers {
                if let Some(public_port) = u16::try_from(record.port).ok().filter(|port| range.contains(port)) {
                    let service = ObjectKey::new(cluster_name, &*record.namespace, &*record.service);
                    let target = Target { service, port: record.service_port };
                    assignments.insert(target, Assignment { public_port, forwarder: None });
                }
            }
        }
        Self { context, range, assignments }
    }

    /// Returns the target's public port, after assigning one and starting to listen if necessary.
    pub(super) fn assign(&mut self, target: Target) -> Result<u16, AssignError> {
        let listen = |port| {
            Forwarder::start(self.context.clone(), port, target.clone()).map_err(|error| AssignError::Bind(port, error))
        };
        if let Some(assignment) = self.assignments.get_mut(&target) {
            if assignment.forwarder.is_none() {
                assignment.forwarder = Some(listen(assignment.public_port)?);
            }
            return Ok(assignment.public_port);
        }
        let (tenant, limit) = (tenant_of(&target.service.cluster), self.context.options.max_ports_per_tenant);
        if self.assignments.keys().filter(|other| tenant_of(&other.service.cluster) == tenant).count() >= limit {
            return Err(AssignError::LimitReached(limit));
        }
        // The search starts at a random port, so that a tenant cannot choose one that another tenant has just released.
        let (first, start, last) = (*self.range.start(), rand::random_range(self.range.clone()), *self.range.end());
        let used: BTreeSet<u16> = self.assignments.values().map(|assignment| assignment.public_port).collect();
        let free_ports = (start..=last).chain(first..start).filter(|port| !used.contains(port));
        let mut last_error = AssignError::Exhausted;
        for public_port in free_ports.take(MAX_BIND_ATTEMPTS) {
            match listen(public_port) {
                Ok(forwarder) => {
                    self.assignments.insert(target, Assignment { public_port, forwarder: Some(forwarder) });
                    return Ok(public_port);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Listens on the ports that a hibernated cluster had before a server restart. Returns whether all are open.
    pub(super) fn listen_on_reserved_ports(&mut self, cluster: &str) -> bool {
        let targets = self.assignments.keys().filter(|target| &*target.service.cluster == cluster);
        let mut is_listening = true;
        for target in targets.cloned().collect::<Vec<_>>() {
            is_listening &= self.assign(target).is_ok();
        }
        is_listening
    }

    /// Closes and frees the ports of a cluster, except those of `targets_to_keep`.
    pub(super) fn release_others(&mut self, cluster: &str, targets_to_keep: &BTreeSet<Target>) {
        self.assignments.retain(|target, _| &*target.service.cluster != cluster || targets_to_keep.contains(target));
    }

    /// Describes the assignments of `targets` for the Cluster's status.
    pub(super) fn records(&self, targets: &BTreeSet<Target>) -> Vec<LoadBalancerPort> {
        let to_record = |target: &Target| {
            Some(LoadBalancerPort {
                port: self.assignments.get(target)?.public_port.into(),
                namespace: target.service.namespace.to_string(),
                service: target.service.name.to_string(),
                service_port: target.port,
            })
        };
        targets.iter().filter_map(to_record).collect()
    }
}
