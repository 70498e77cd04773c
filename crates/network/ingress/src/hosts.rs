//! Decides which cluster owns a host name.
//!
//! No cluster owns one of the server's own names. A cluster owns `<cluster>.<domain>` and every name below it, where
//! `<cluster>` is its unique name on the server. It owns another name if the operator has granted it, or else if it is
//! one of the cluster's *short names*, or else if the cluster has *verified* it with a DNS record. Only the Cluster
//! objects decide, and a tenant cannot write their annotations.

use crate::limits::tenant_of;
use crate::{Clusters, Options};
use api::Cluster;
use api::ingress::{challenge_name, is_host_pattern};
use controller_runtime::{ApiResource, EventRecorder, EventType, Informer, Informers, NewEvent, Store};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

const MAX_DNS_NAME_LENGTH: usize = 253;

/// The names that belong to the server.
#[derive(Debug, Default)]
pub(crate) struct ServerNames {
    pub(crate) hosts: Vec<ServerHost>,
    /// The domains in which only the operator can grant a name.
    pub(crate) domains: Vec<String>,
}

/// A name that the server itself serves over HTTPS.
#[derive(Debug)]
pub(crate) struct ServerHost {
    /// A host name, or `*.NAME` for all names below `NAME`.
    pub(crate) pattern: String,
    pub(crate) https_port: u16,
}

/// An Ingress, Gateway or HTTPRoute, with the host names and wildcards that it uses.
pub(crate) struct HostUser {
    pub(crate) object: ObjectReference,
    pub(crate) hosts: BTreeSet<String>,
}

impl HostUser {
    pub(crate) fn new<'a>(object: &impl ApiResource, hosts: impl IntoIterator<Item = &'a str>) -> Self {
        Self { object: controller_runtime::reference(object), hosts: hosts.into_iter().map(str::to_owned).collect() }
    }

    /// Records an Event about the object.
    pub(crate) fn record(
        &self,
        events: &EventRecorder,
        cluster: &Arc<str>,
        type_: EventType,
        reason: &str,
        message: String,
    ) {
        let (cluster, about, reason) = (cluster.clone(), self.object.clone(), reason.to_owned());
        events.record(NewEvent { cluster, about, type_, reason, message, at: Timestamp::now() });
    }
}

/// The clusters that list each host name or wildcard.
#[derive(Default)]
struct Index(BTreeMap<String, BTreeSet<Arc<str>>>);

impl Index {
    /// Returns the clusters of the exact name, or else those of its wildcard.
    fn matching(&self, host: &str) -> Option<&BTreeSet<Arc<str>>> {
        self.0.get(host).or_else(|| self.0.get(&wildcard_for(host)))
    }

    fn insert<'a>(&mut self, cluster: &str, hosts: impl Iterator<Item = &'a str>) {
        for host in hosts {
            self.0.entry(host.to_owned()).or_default().insert(cluster.into());
        }
    }

    fn remove<'a>(&mut self, cluster: &str, hosts: impl Iterator<Item = &'a str>) {
        for host in hosts {
            if self.0.get_mut(host).is_some_and(|clusters| clusters.remove(cluster) && clusters.is_empty()) {
                self.0.remove(host);
            }
        }
    }
}

/// The host names in the annotations of all Cluster objects.
#[derive(Default)]
struct Grants {
    by_operator: Index,
    short: Index,
    verified: Index,
    pending: Index,
    /// The clusters that the directory caches. It is set only if there are replicas.
    by_name: Option<HashMap<Box<str>, Arc<Cluster>>>,
}

impl Grants {
    fn update(&mut self, before: Option<&Arc<Cluster>>, after: Option<&Arc<Cluster>>) {
        if let Some(cluster) = before
            && let Some(name) = &cluster.status.logical_cluster
        {
            self.by_operator.remove(name, cluster.granted_hosts());
            self.short.remove(name, cluster.short_hosts());
            self.verified.remove(name, cluster.verified_hosts());
            self.pending.remove(name, cluster.pending_hosts());
            if let Some(by_name) = &mut self.by_name {
                by_name.remove(name.as_str());
            }
        }
        if let Some(cluster) = after
            && let Some(name) = &cluster.status.logical_cluster
        {
            self.by_operator.insert(name, cluster.granted_hosts());
            self.short.insert(name, cluster.short_hosts());
            self.verified.insert(name, cluster.verified_hosts());
            self.pending.insert(name, cluster.pending_hosts());
            if let Some(by_name) = &mut self.by_name {
                by_name.insert(name.as_str().into(), cluster.clone());
            }
        }
    }
}

pub(crate) struct Hosts {
    /// `.<domain>`.
    suffix: String,
    reserved: Vec<String>,
    server_names: ServerNames,
    allows_claims: bool,
    clusters: Arc<dyn Clusters>,
    /// Set if there are replicas.
    directory: Option<Store<Cluster>>,
    grants: Arc<RwLock<Grants>>,
}

impl Hosts {
    /// `directory` is set if `informers` holds only the clusters of one replica.
    pub(crate) fn new(
        options: &Options,
        server_names: ServerNames,
        allows_claims: bool,
        clusters: Arc<dyn Clusters>,
        informers: &Informers,
        directory: Option<&Informer<Cluster>>,
    ) -> Self {
        let by_name = directory.map(|_| HashMap::new());
        let grants = Arc::new(RwLock::new(Grants { by_name, ..Grants::default() }));
        let watched_grants = grants.clone();
        directory.cloned().unwrap_or_else(|| informers.of()).store().on_change(move |change| {
            watched_grants.write().update(change.before.as_ref(), change.after.as_ref());
        });
        let (suffix, reserved) = (format!(".{}", options.domain), options.reserved_hosts.clone());
        let directory = directory.map(|directory| directory.store().clone());
        Self { suffix, reserved, server_names, allows_claims, clusters, directory, grants }
    }

    /// Whether any replica has a cluster of this name.
    pub(crate) fn cluster_exists(&self, name: &str) -> bool {
        self.cluster(name).is_some() || self.directory.as_ref().is_some_and(|directory| directory.has_id(name))
    }

    /// Returns a Cluster of this replica, or one of another replica that lists a host name or a port. The latter has only
    /// its identity, host names and ports.
    pub(crate) fn cluster(&self, name: &str) -> Option<Arc<Cluster>> {
        self.clusters.get(name).or_else(|| self.grants.read().by_name.as_ref()?.get(name).cloned())
    }

    pub(crate) fn subdomain_of(&self, cluster: &str) -> String {
        format!("{cluster}{}", self.suffix)
    }

    /// Whether a host name is in the domain of the clusters' subdomains.
    pub(crate) fn is_in_domain(&self, host: &str) -> bool {
        host.ends_with(&self.suffix)
    }

    /// Returns the cluster that owns a lowercase host name. A name that is granted to two clusters has no owner.
    pub(crate) fn owner(&self, host: &str) -> Option<Arc<str>> {
        if self.is_reserved(host) {
            return None;
        }
        if let Some(cluster) = host.strip_suffix(&self.suffix).and_then(|labels| labels.rsplit('.').next())
            && self.cluster_exists(cluster)
        {
            return Some(cluster.into());
        }
        let grants = self.grants.read();
        let verified = || grants.verified.matching(host).filter(|_| self.is_open_to_claims(host));
        let grantees = grants.by_operator.matching(host).or_else(|| grants.short.0.get(host)).or_else(verified)?;
        grantees.first().filter(|_| grantees.len() == 1).cloned()
    }

    /// Returns the HTTPS port of one of the server's own names.
    pub(crate) fn server_port(&self, host: &str) -> Option<u16> {
        let matches = |pattern: &str| match pattern.strip_prefix("*.") {
            Some(parent) => is_below(host, parent),
            None => pattern == host,
        };
        self.server_names.hosts.iter().find(|own| matches(&own.pattern)).map(|own| own.https_port)
    }

    /// Whether a DNS record can make a cluster the owner of a host name or wildcard.
    pub(crate) fn is_claimable(&self, host: &str) -> bool {
        self.is_open_to_claims(host)
            && !self.is_reserved(host)
            && is_host_pattern(host)
            && host.trim_start_matches("*.").contains('.')
            && challenge_name(host).len() <= MAX_DNS_NAME_LENGTH
            && self.grants.read().by_operator.matching(host).is_none()
    }

    /// Whether a host name is one of the server's own, or the operator has granted it to another cluster.
    pub(crate) fn is_withheld_from(&self, cluster: &str, host: &str) -> bool {
        let grants = self.grants.read();
        self.is_reserved(host) || grants.by_operator.matching(host).is_some_and(|grantees| !grantees.contains(cluster))
    }

    /// Returns the clusters that have this host name as a short name.
    pub(crate) fn short_name_holders(&self, host: &str) -> Vec<Arc<str>> {
        self.grants.read().short.0.get(host).into_iter().flatten().cloned().collect()
    }

    /// Returns the clusters that have verified exactly this host name or wildcard.
    pub(crate) fn verifiers(&self, host: &str) -> Vec<Arc<str>> {
        self.grants.read().verified.0.get(host).into_iter().flatten().cloned().collect()
    }

    /// Returns the name or wildcard under which a host name waits for its DNS record, and the clusters that wait.
    pub(crate) fn pending_claim(&self, host: &str) -> Option<(String, Vec<Arc<str>>)> {
        let (grants, wildcard) = (self.grants.read(), wildcard_for(host));
        let mut entries = [host, &wildcard].into_iter().filter_map(|name| grants.pending.0.get_key_value(name));
        let (name, clusters) = entries.next()?;
        Some((name.clone(), clusters.iter().chain(entries.flat_map(|(_, clusters)| clusters)).cloned().collect()))
    }

    /// Counts the names other than `host` that the clusters of a tenant have verified.
    pub(crate) fn count_verified_except(&self, tenant: &str, host: &str) -> usize {
        let grants = self.grants.read();
        let others = grants.verified.0.iter().filter(|(name, _)| *name != host);
        others.filter(|(_, clusters)| clusters.iter().any(|cluster| tenant_of(cluster) == tenant)).count()
    }

    fn is_reserved(&self, host: &str) -> bool {
        self.reserved.iter().any(|reserved| reserved == host) || self.server_port(host).is_some()
    }

    fn is_open_to_claims(&self, host: &str) -> bool {
        self.allows_claims && !self.server_names.domains.iter().any(|domain| host == domain || is_below(host, domain))
    }
}

/// Replaces the first label of a host name with `*`.
pub(crate) fn wildcard_for(host: &str) -> String {
    format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent))
}

fn is_below(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|labels| labels.ends_with('.'))
}
