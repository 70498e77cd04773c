//! Caches the host names and ports of all clusters on a replica, whose other caches hold only its own clusters.
//!
//! A cluster's subdomain follows from its name. Unless the cluster has another host name or a port, the directory
//! therefore keeps only a hash of that name, with which a replica rejects unknown subdomains without a request.

use api::Cluster;
use api::ingress::{HOSTS_ANNOTATION, PENDING_HOSTS_ANNOTATION, VERIFIED_HOSTS_ANNOTATION};
use api::short_names;
use controller_runtime::{Client, Informer, InformerOptions, Informers};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::TaskSet;
use std::mem::take;

/// Starts an informer of all Cluster objects. It is never older than `own`, the informer of this replica's clusters.
pub(crate) fn start(client: &Client, own: &Informer<Cluster>, tasks: &mut TaskSet) -> Informer<Cluster> {
    let informers = Informers::new(client, InformerOptions::default());
    let directory = informers.of::<Cluster>();
    directory.store().trim(keep_addresses);
    directory.store().make_sparse(has_addresses, |cluster| cluster.status.logical_cluster.as_deref());
    let store = directory.store().clone();
    own.store().on_change(move |change| {
        if let Some(cluster) = &change.after {
            store.observe(&change.key.cluster, cluster);
        }
    });
    informers.start(tasks);
    directory
}

/// Whether a cluster has a port, or has or claims a host name besides its subdomain.
fn has_addresses(cluster: &Cluster) -> bool {
    cluster.own_hosts().chain(cluster.pending_hosts()).next().is_some() || !cluster.status.load_balancers.is_empty()
}

/// Removes everything but the identity, the host names and the ports.
fn keep_addresses(cluster: &mut Cluster) {
    let ObjectMeta { name, uid, resource_version, annotations, .. } = take(&mut cluster.metadata);
    let mut annotations = annotations.unwrap_or_default();
    let kept = [HOSTS_ANNOTATION, VERIFIED_HOSTS_ANNOTATION, PENDING_HOSTS_ANNOTATION, short_names::HOSTS_ANNOTATION];
    annotations.retain(|key, _| kept.contains(&&**key));
    let annotations = (!annotations.is_empty()).then_some(annotations);
    cluster.metadata = ObjectMeta { name, uid, resource_version, annotations, ..ObjectMeta::default() };
    cluster.spec = Default::default();
    let status = take(&mut cluster.status);
    cluster.status.logical_cluster = status.logical_cluster;
    cluster.status.load_balancers = status.load_balancers;
}
