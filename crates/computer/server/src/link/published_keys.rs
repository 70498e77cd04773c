//! Finds the link keys that the Nodes of a cluster have published. They identify the agents of earlier releases.
//!
//! Anyone who knows the server's ticket can cause a lookup in any cluster, and after an upgrade every node causes one.
//! The results are therefore cached.

use crate::components::Core;
use apiserver::Accounts;
use controller_runtime::{Client, ListOptions};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use links::{EndpointId, Ticket};
use parking_lot::Mutex;
use runtime::BoxError;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The Node annotation in which an agent publishes its ticket for the Pod mesh.
const TICKET_ANNOTATION: &str = "socialweb.computer/mesh-ticket";
/// Leaves room in the store for the heartbeats.
const MAX_CONCURRENT_LOOKUPS: usize = 2;
/// An agent that is not recognized asks again after a minute.
const CACHE_LIFETIME: Duration = Duration::from_secs(20);
const MAX_CACHED_CLUSTERS: usize = 4096;

type NodeList = BoxFuture<'static, Result<Vec<Node>, BoxError>>;

pub(super) struct PublishedKeys {
    list_nodes: Box<dyn Fn(String) -> NodeList + Send + Sync>,
    lookup_permits: Semaphore,
    by_cluster: Mutex<HashMap<String, Lookup>>,
}

struct Lookup {
    keys: HashSet<EndpointId>,
    finished_at: Instant,
}

impl Lookup {
    fn is_current(&self) -> bool {
        self.finished_at.elapsed() < CACHE_LIFETIME
    }
}

impl PublishedKeys {
    pub(super) fn of_server(core: &Core) -> Self {
        let (client, accounts) = (core.api.client.clone(), core.api.server.accounts());
        Self::new(move |cluster| list_nodes(client.cluster(cluster.as_str()), accounts.clone(), cluster).boxed())
    }

    pub(super) fn new(list_nodes: impl Fn(String) -> NodeList + Send + Sync + 'static) -> Self {
        Self {
            list_nodes: Box::new(list_nodes),
            lookup_permits: Semaphore::new(MAX_CONCURRENT_LOOKUPS),
            by_cluster: Mutex::default(),
        }
    }

    pub(super) async fn contains(&self, cluster: &str, key: EndpointId) -> Result<bool, BoxError> {
        if let Some(is_published) = self.cached(cluster, key) {
            return Ok(is_published);
        }
        let _permit = self.lookup_permits.acquire().await?;
        if let Some(is_published) = self.cached(cluster, key) {
            return Ok(is_published);
        }
        let nodes = (self.list_nodes)(cluster.to_owned()).await?;
        let keys: HashSet<EndpointId> = nodes.iter().filter_map(published_key).collect();
        let is_published = keys.contains(&key);
        let mut by_cluster = self.by_cluster.lock();
        by_cluster.retain(|_, lookup| lookup.is_current());
        if by_cluster.len() < MAX_CACHED_CLUSTERS {
            by_cluster.insert(cluster.to_owned(), Lookup { keys, finished_at: Instant::now() });
        }
        Ok(is_published)
    }

    fn cached(&self, cluster: &str, key: EndpointId) -> Option<bool> {
        let by_cluster = self.by_cluster.lock();
        by_cluster.get(cluster).filter(|lookup| lookup.is_current()).map(|lookup| lookup.keys.contains(&key))
    }
}

async fn list_nodes(client: Client, accounts: Accounts, cluster: String) -> Result<Vec<Node>, BoxError> {
    let budget = accounts.call_budget_in(&cluster).await?;
    let client = client.charged_to(&budget);
    match client.list_without_managed_fields::<Node>("", &ListOptions::default()).await {
        Ok(nodes) => Ok(nodes),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn published_ticket(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(TICKET_ANNOTATION)
}

pub(super) fn published_key(node: &Node) -> Option<EndpointId> {
    Some(published_ticket(node)?.parse::<Ticket>().ok()?.id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use links::SecretKey;
    use std::sync::Arc;

    #[tokio::test]
    async fn the_nodes_of_a_cluster_are_listed_once_for_all_callers() {
        let (key, stranger) = (SecretKey::generate().public(), SecretKey::generate().public());
        let mut node = Node::default();
        node.metadata.annotations = Some([(TICKET_ANNOTATION.to_owned(), Ticket::new(key, []).to_string())].into());
        let listed = Arc::new(Mutex::new(Vec::new()));
        let keys = PublishedKeys::new({
            let listed = listed.clone();
            move |cluster| {
                let nodes = if cluster == "shop" { vec![Node::default(), node.clone()] } else { Vec::new() };
                listed.lock().push(cluster);
                std::future::ready(Ok(nodes)).boxed()
            }
        });
        assert!(!keys.contains("shop", stranger).await.unwrap());
        assert!(keys.contains("shop", key).await.unwrap());
        assert!(!keys.contains("blog", key).await.unwrap());
        assert_eq!(*listed.lock(), ["shop", "blog"]);
    }
}
