//! Reads the input of a scaling decision. All lists are taken at the same revision.
//!
//! The node autoscaler calls this before it writes anything. The `tenant` client reads the cluster that is being
//! scaled. The `workspace` client reads the owner's management API, which holds the NodeClaims (one request per
//! machine). Both are backed by the same store, so a resource version from one is valid in the other.

mod cached;
mod convert;
mod pods;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use cached::Caches;
pub(crate) use convert::{exhaustion_of, machine_type, summarize_claim};
#[cfg(test)]
pub(crate) use pods::POD_READS;
pub(crate) use view::{Machine, View, is_ready};

use crate::Options;
use api::NodeClaim;
use api::market::REPLACES_ANNOTATION;
use controller_runtime::{ApiKind, ApiResource, BoxError, Client};
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::Storage;
use scheduling::meta::{annotation, name, uid};
use scheduling::pods::{is_finished, node_of};
use scheduling::volumes::claims_of;
use serde::{Deserialize, Deserializer};
use std::collections::HashSet;
use std::sync::Arc;

/// The label of a claim that names its `Cluster`.
pub(crate) const CLUSTER_LABEL: &str = "socialweb.computer/cluster";

/// Reads a cluster and its claims. Fails if any list fails, so that an unreadable cluster is never mistaken for an idle
/// one.
pub(crate) async fn observe(
    tenant: &Client,
    workspace: &Client,
    cluster: &str,
    options: &Options,
) -> Result<View, BoxError> {
    // The claims come first. Only a list at the latest revision uses the list cache, and any other would read the claims
    // of all clusters in the workspace.
    let (claims, revision) =
        list::<NodeClaim>(workspace, &format!("labelSelector={CLUSTER_LABEL}%3D{cluster}&"), None).await?;
    let at_revision = Some(revision.as_str());
    let nodes = list::<Node>(tenant, "", at_revision).await?.0;
    let (mut finished, pods): (Vec<_>, _) =
        list::<Pod>(tenant, "", at_revision).await?.0.into_iter().partition(|pod| is_finished(pod));
    let mut view = View { nodes, pods: pods.into(), ..view_of_claims(claims, options) };

    // The other kinds are read only if they can affect the decision.
    if !view.pods.all().is_empty() {
        view.daemon_sets = list(tenant, "", at_revision).await?.0;
    }
    if !view.daemon_sets.is_empty() {
        view.limit_ranges = list(tenant, "", at_revision).await?.0;
    }
    let node_names: HashSet<&str> = view.nodes.iter().map(|node| name(&node.metadata)).collect();
    finished.retain(|pod| node_names.contains(node_of(pod)));
    view.finished_exhausted_pods = finished.iter().filter(|pod| exhaustion_of(pod).is_some()).cloned().collect();
    if !view.pods.all().is_empty() || !view.finished_exhausted_pods.is_empty() {
        view.namespaces = list(tenant, "", at_revision).await?.0;
    }
    if view.pods.all().iter().any(|pod| claims_of(pod).next().is_some()) {
        let (claims, volumes) = (list(tenant, "", at_revision).await?.0, list(tenant, "", at_revision).await?.0);
        view.storage = Storage::new(claims, volumes, list(tenant, "", at_revision).await?.0);
    }
    if view.nodes.len() > 1
        || view.pods.all().iter().chain(&view.finished_exhausted_pods).any(|pod| exhaustion_of(pod).is_some())
    {
        view.budgets = list(tenant, "", at_revision).await?.0;
    }
    // Find the nodes that must stay until the logs of their finished Pods have been copied to the server.
    if let Some(archive) = options.logs.clone().filter(|_| !finished.is_empty()) {
        let logical_cluster = tenant.cluster_name().clone();
        // An unreadable archive must not stop scaling. The collector reports the error.
        let archived =
            runtime::spawn_blocking(move || archive.archived_pod_uids(&logical_cluster)).await?.unwrap_or_default();
        finished.retain(|pod| !archived.contains(uid(&pod.metadata)));
        view.nodes_with_unarchived_logs = finished.iter().map(|pod| node_of(pod).to_owned()).collect();
    }
    view.nodes_with_readers = options.traffic.nodes_with_readers(tenant.cluster_name());
    Ok(view)
}

/// Returns a view that has only the machines of a cluster.
fn view_of_claims(mut claims: Vec<Arc<NodeClaim>>, options: &Options) -> View {
    claims.sort_by_cached_key(|claim| (claim.metadata.creation_timestamp.clone(), summarize_claim(claim).pod_range));
    let machines = claims
        .iter()
        .map(|claim| Machine { claim: summarize_claim(claim), machine_type: machine_type(claim, options) })
        .collect();
    let rented_claims = claims.iter().filter(|claim| claim.is_remote());
    let rented_nodes = rented_claims.map(|claim| claim.spec.node_name.clone()).collect();
    let replaced_node = |claim: &Arc<NodeClaim>| {
        Some((claim.spec.node_name.clone(), annotation(&claim.metadata, REPLACES_ANNOTATION)?.to_owned()))
    };
    let replaced_nodes = claims.iter().filter_map(replaced_node).collect();
    let bill_by_node = |claim: &Arc<NodeClaim>| Some((claim.spec.node_name.clone(), crate::bills::of_claim(claim)?));
    let bills = claims.iter().filter_map(bill_by_node).collect();
    View { machines, rented_nodes, bills, replaced_nodes, ..View::default() }
}

#[derive(Deserialize)]
#[serde(bound = "K: ApiResource")]
struct Page<K> {
    metadata: PageMetadata,
    items: Vec<Trimmed<K>>,
}

/// An object without its managed fields and the spare capacity of its lists, which are most of a decoded Pod. They are
/// dropped before the page's next object is decoded.
struct Trimmed<K>(Arc<K>);

impl<'de, K: ApiResource> Deserialize<'de> for Trimmed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut object = K::deserialize(deserializer)?;
        object.metadata_mut().managed_fields = None;
        // A copy has no spare capacity.
        Ok(Self(Arc::new(object.clone())))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PageMetadata {
    #[serde(default)]
    resource_version: String,
    #[serde(default, rename = "continue")]
    continue_token: String,
}

/// Lists a kind across all namespaces, at revision `at_revision` or else at the latest revision.
async fn list<K: ApiResource>(
    client: &Client,
    selector_query: &str,
    at_revision: Option<&str>,
) -> Result<(Vec<Arc<K>>, String), BoxError> {
    let path = ApiKind::of::<K>().path("");
    let page_size = client.options().page_size;
    let mut objects = Vec::new();
    let revision_query = at_revision
        .map_or(String::new(), |at_revision| format!("&resourceVersion={at_revision}&resourceVersionMatch=Exact"));
    let mut url = format!("{path}?{selector_query}limit={page_size}{revision_query}");
    loop {
        let page: Page<K> = client.get_json(&url).await?;
        objects.extend(page.items.into_iter().map(|Trimmed(object)| object));
        if page.metadata.continue_token.is_empty() {
            return Ok((objects, page.metadata.resource_version));
        }
        url = format!("{path}?{selector_query}limit={page_size}&continue={}", page.metadata.continue_token);
    }
}
