//! Tells each remote node the endpoint of the replica that owns its cluster. [`links::owner`] describes the protocol.

use super::credentials::Credentials;
use super::replica_key;
use axum::extract::State;
use axum::routing::get;
use axum::{Extension, Router};
use http::{HeaderMap, StatusCode};
use links::http::Peer;
use links::owner::{
    Assignment, CREDENTIAL_HEADER, KEY_HEADER, KNOWN_OWNER_HEADER, LONG_WAIT_HEADER, MAX_LONG_WAIT, MAX_WAIT, PATH,
};
use links::{EndpointId, SecretKey};
use parking_lot::Mutex;
use replicas::{Replica, Shard, Table};
use runtime::Shutdown;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long this replica may take to see that it has received a shard. It reads the table every second.
const HANDOVER_DELAY: Duration = Duration::from_secs(3);

struct Owners {
    replica: Replica,
    endpoint_ids: Mutex<EndpointIds>,
    own_id: EndpointId,
    shutdown: Shutdown,
}

#[derive(Clone)]
struct Route {
    credentials: Arc<Credentials>,
    /// `None` on a server without replicas, where the request only tells whose link it is.
    owners: Option<Arc<Owners>>,
}

/// Adds the route of [`PATH`] to `others`. Its requests end at `shutdown`, so that they do not keep the endpoint's port.
pub(super) fn add_route(
    others: Router,
    credentials: Arc<Credentials>,
    replica: Option<Replica>,
    server_key: SecretKey,
    shutdown: Shutdown,
) -> Router {
    let owners = replica.map(|replica| {
        let own_id = replica_key(&server_key, &replica.options().name).public();
        let endpoint_ids = Mutex::new(EndpointIds::new(server_key));
        Arc::new(Owners { replica, endpoint_ids, own_id, shutdown })
    });
    others.route(PATH, get(respond).with_state(Route { credentials, owners }))
}

async fn respond(
    State(route): State<Route>,
    Extension(Peer(peer)): Extension<Peer>,
    headers: HeaderMap,
) -> Result<String, StatusCode> {
    let text_of = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let cluster = text_of(KEY_HEADER).ok_or(StatusCode::BAD_REQUEST)?;
    let is_node = route.credentials.authenticate(peer, cluster, text_of(CREDENTIAL_HEADER));
    // After a 404, an agent uses the ticket and asks again in a minute.
    let owners = route.owners.filter(|_| is_node).ok_or(StatusCode::NOT_FOUND)?;
    let shard = Shard::of(cluster);
    if let Some(known_owner) = text_of(KNOWN_OWNER_HEADER) {
        let known_owner = known_owner.parse().map_err(|_| StatusCode::BAD_REQUEST)?;
        let max_wait = if headers.contains_key(LONG_WAIT_HEADER) { MAX_LONG_WAIT } else { MAX_WAIT };
        let waited = owners.shutdown.unless_triggered(owners.wait_for_move(shard, known_owner, max_wait)).await;
        if waited.is_none() {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
    }
    let assignment = owners.current(shard).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    Ok(assignment.to_string())
}

impl Owners {
    /// Returns `None` if the shard has no owner, or this replica has no lease and therefore no current table.
    fn current(&self, shard: Shard) -> Option<Assignment> {
        if !self.replica.has_lease() {
            return None;
        }
        let table = self.replica.table();
        self.endpoint_ids.lock().assignment(&table, shard)
    }

    /// Also ends a long wait if this replica does not know the owner, so that the node asks another one.
    async fn wait_for_move(&self, shard: Shard, known_owner: EndpointId, max_wait: Duration) {
        let deadline = Instant::now() + max_wait;
        let mut moved = std::pin::pin!(self.wait_for_other_owner(shard, known_owner));
        loop {
            let has_moved = timeout(MAX_WAIT, &mut moved).await.is_ok();
            if has_moved || Instant::now() >= deadline || self.current(shard).is_none() {
                return;
            }
        }
    }

    async fn wait_for_other_owner(&self, shard: Shard, known_owner: EndpointId) {
        // The former owner sees a handover first. Without this wait, this replica would send the node back to it.
        if known_owner == self.own_id {
            let _ = timeout(HANDOVER_DELAY, self.wait_for_owner(shard, |owner| owner == known_owner)).await;
        }
        self.wait_for_owner(shard, |owner| owner != known_owner).await;
    }

    async fn wait_for_owner(&self, shard: Shard, is_wanted: impl Fn(EndpointId) -> bool) {
        loop {
            let route = self.replica.wait_for_route(shard).await;
            if self.current(shard).is_some_and(|assignment| is_wanted(assignment.owner)) {
                return;
            }
            route.ended.triggered().await;
        }
    }
}

/// Caches the endpoint ID of each replica, because deriving it costs more than the rest of a request.
struct EndpointIds {
    server_key: SecretKey,
    by_replica: HashMap<String, EndpointId>,
}

impl EndpointIds {
    fn new(server_key: SecretKey) -> Self {
        Self { server_key, by_replica: HashMap::new() }
    }

    fn assignment(&mut self, table: &Table, shard: Shard) -> Option<Assignment> {
        self.by_replica.retain(|name, _| table.members.contains_key(name));
        let (name, _) = table.owner(shard)?;
        let owner = self.of_replica(name);
        let replicas = table.members.keys().map(|name| self.of_replica(name));
        Some(Assignment::new(owner, replicas.collect()))
    }

    fn of_replica(&mut self, name: &str) -> EndpointId {
        let entry = self.by_replica.entry(name.to_owned());
        *entry.or_insert_with(|| replica_key(&self.server_key, name).public())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_assignment_has_the_endpoints_of_the_owner_and_of_all_replicas() {
        let member = |shard: u8| {
            json!({
                "process": "", "address": "", "leaseMillis": 1, "phase": "Ready", "shards": [shard],
                "sharedSettings": {}, "sharedFlags": {},
            })
        };
        let members = json!({"a": member(0), "b": member(1)});
        let table = serde_json::from_value(json!({"format": "V1", "members": members})).unwrap();
        let key = SecretKey::generate();
        let [a, b] = ["a", "b"].map(|name| replica_key(&key, name).public());
        let assignment_of = |shard: u8| EndpointIds::new(key.clone()).assignment(&table, shard.try_into().unwrap());
        assert_eq!(assignment_of(0), Some(Assignment::new(a, vec![a, b])));
        assert_eq!(assignment_of(1), Some(Assignment::new(b, vec![a, b])));
        assert_eq!(assignment_of(2), None);
    }
}
