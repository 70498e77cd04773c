//! Decides which cluster owns a host name.
//!
//! A cluster owns `<cluster>.<domain>` and every name below it, where `<cluster>` is its unique name on the server. It
//! owns another name only if the operator has granted it. Ingress objects play no part, so a tenant cannot claim a name
//! by writing one.

use crate::{Clusters, Options};
use api::Cluster;
use controller_runtime::{Change, Store};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The clusters to which each host name or wildcard is granted.
type Grants = BTreeMap<String, BTreeSet<Arc<str>>>;

pub(crate) struct Hosts {
    /// `.<domain>`.
    suffix: String,
    reserved: Vec<String>,
    clusters: Arc<dyn Clusters>,
    grants: Arc<RwLock<Grants>>,
}

impl Hosts {
    pub(crate) fn new(options: &Options, clusters: Arc<dyn Clusters>, cluster_objects: &Store<Cluster>) -> Self {
        let grants = Arc::<RwLock<Grants>>::default();
        let watched_grants = grants.clone();
        cluster_objects.on_change(move |change| {
            update_grants(&mut watched_grants.write(), change);
        });
        Self { suffix: format!(".{}", options.domain), reserved: options.reserved_hosts.clone(), clusters, grants }
    }

    pub(crate) fn subdomain_of(&self, cluster: &str) -> String {
        format!("{cluster}{}", self.suffix)
    }

    /// Returns the cluster that owns a lowercase host name. A name that is granted to two clusters has no owner.
    pub(crate) fn owner(&self, host: &str) -> Option<Arc<str>> {
        if self.reserved.iter().any(|reserved| reserved == host) {
            return None;
        }
        if let Some(cluster) = host.strip_suffix(&self.suffix).and_then(|labels| labels.rsplit('.').next())
            && self.clusters.get(cluster).is_some()
        {
            return Some(cluster.into());
        }
        let grants = self.grants.read();
        let grantees = grants.get(host).or_else(|| grants.get(&wildcard_for(host)))?;
        grantees.first().filter(|_| grantees.len() == 1).cloned()
    }
}

/// Replaces the first label of a host name with `*`.
pub(crate) fn wildcard_for(host: &str) -> String {
    format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent))
}

fn update_grants(grants: &mut Grants, change: &Change<Cluster>) {
    for (host, cluster) in change.before.iter().flat_map(|cluster| grants_of(cluster)) {
        if grants.get_mut(host).is_some_and(|grantees| grantees.remove(cluster) && grantees.is_empty()) {
            grants.remove(host);
        }
    }
    for (host, cluster) in change.after.iter().flat_map(|cluster| grants_of(cluster)) {
        grants.entry(host.to_owned()).or_default().insert(cluster.into());
    }
}

fn grants_of(cluster: &Cluster) -> impl Iterator<Item = (&str, &str)> {
    cluster.granted_hosts().filter_map(|host| Some((host, cluster.status.logical_cluster.as_deref()?)))
}
