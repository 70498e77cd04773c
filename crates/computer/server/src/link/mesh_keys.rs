//! Follows the link keys that the nodes of this replica's clusters have published for the Pod mesh.
//!
//! This is the only source of a local node's key. A tenant can write the annotation, so a key counts only if its Node has
//! a machine.

use super::credentials::account_of;
use api::NodeClaim;
use clusters::MachineIndex;
use controller_runtime::{Change, Informers, ObjectKey};
use k8s_openapi::api::core::v1::Node;
use links::admission::ExpectedNodes;
use links::{EndpointId, Ticket};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// The Node annotation in which an agent publishes its ticket for the Pod mesh.
const TICKET_ANNOTATION: &str = "socialweb.computer/mesh-ticket";

#[derive(Clone)]
pub(super) struct MeshKeys {
    keys: Arc<Mutex<BTreeMap<ObjectKey, EndpointId>>>,
    machines: MachineIndex,
}

impl MeshKeys {
    pub(super) fn watch(informers: &Informers, changed: Arc<Notify>) -> Self {
        let claims = informers.of::<NodeClaim>();
        let mesh_keys = Self { keys: Arc::default(), machines: MachineIndex::new(&claims) };
        let claim_changed = changed.clone();
        claims.store().on_change(move |change| {
            if change.before.is_none() || change.after.is_none() {
                claim_changed.notify_one();
            }
        });
        let handler = mesh_keys.clone();
        informers.of::<Node>().store().on_change(move |change| {
            if handler.apply(change) {
                changed.notify_one();
            }
        });
        mesh_keys
    }

    /// Returns whether the Node's ticket has changed.
    fn apply(&self, change: &Change<Node>) -> bool {
        let before = change.before.as_deref();
        let after = change.after.as_deref();
        if before.and_then(published_ticket) == after.and_then(published_ticket) {
            return false;
        }
        match after.and_then(published_key) {
            Some(key) => self.keys.lock().insert(change.key.clone(), key),
            None => self.keys.lock().remove(&change.key),
        };
        true
    }

    pub(super) fn add_to(&self, expected: &mut ExpectedNodes) {
        for (node, key) in self.keys.lock().iter() {
            if self.machines.get(&node.cluster, &node.name).is_some() {
                expected.add_key(*key, account_of(&node.cluster));
            }
        }
    }
}

fn published_ticket(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(TICKET_ANNOTATION)
}

fn published_key(node: &Node) -> Option<EndpointId> {
    Some(published_ticket(node)?.parse::<Ticket>().ok()?.id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::{Client, FakeApi, InformerOptions};
    use links::SecretKey;
    use serde_json::{from_value, json};

    #[tokio::test]
    async fn a_published_key_is_expected_while_its_node_has_a_machine() {
        let client = Client::new(Arc::new(FakeApi::default()), "root");
        let informers = Informers::new(&client, InformerOptions::default());
        let mesh_keys = MeshKeys::watch(&informers, Arc::default());
        let key = SecretKey::generate().public();
        let is_expected = || {
            let mut expected = ExpectedNodes::default();
            mesh_keys.add_to(&mut expected);
            expected.contains(key)
        };
        let metadata = |name: &str, version: &str| json!({"name": name, "uid": name, "resourceVersion": version});
        let mut node = json!({"metadata": metadata("node-1", "1")});
        node["metadata"]["annotations"] = json!({"socialweb.computer/mesh-ticket": Ticket::new(key, [])});
        let nodes = informers.of::<Node>();
        nodes.store().apply(&"shop".into(), from_value(node).unwrap());
        assert!(!is_expected());

        let mut claim = NodeClaim { metadata: from_value(metadata("claim", "2")).unwrap(), ..NodeClaim::default() };
        claim.spec.logical_cluster = "shop".into();
        claim.spec.node_name = "node-1".into();
        informers.of::<NodeClaim>().store().apply(&"root".into(), claim);
        assert!(is_expected());

        nodes.store().apply(&"shop".into(), from_value(json!({"metadata": metadata("node-1", "3")})).unwrap());
        assert!(!is_expected());
    }
}
