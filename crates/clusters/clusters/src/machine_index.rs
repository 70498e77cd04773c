//! Maps a node to the machine that runs it.
//!
//! The server uses this to find the VM of a node that calls it, for example to attach a disk. A `NodeClaim` is the
//! request for one VM, and its UID is the VM's ID. A logical cluster is one tenant's cluster in the shared API server.

use api::NodeClaim;
use compute_api::MachineId;
use controller_runtime::{Change, Informer};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The machine of each node, by logical cluster and node name. It is built from `NodeClaim`s, which tenants cannot
/// write.
#[derive(Clone, Debug, Default)]
pub struct MachineIndex(Arc<RwLock<BTreeMap<(String, String), MachineId>>>);

impl MachineIndex {
    /// Follows an informer that has not been started yet.
    pub fn new(claims: &Informer<NodeClaim>) -> Self {
        let index = Self::default();
        let handler_index = index.clone();
        claims.store().on_change(move |change| handler_index.apply(change));
        index
    }

    /// The machine of a node.
    pub fn get(&self, cluster: &str, node: &str) -> Option<MachineId> {
        self.0.read().get(&(cluster.to_owned(), node.to_owned())).cloned()
    }

    /// The machines of a cluster's nodes.
    pub fn in_cluster(&self, cluster: &str) -> Vec<MachineId> {
        let machines = self.0.read();
        let following = machines.range((cluster.to_owned(), String::new())..);
        following.take_while(|(key, _)| key.0 == cluster).map(|(_, id)| id.clone()).collect()
    }

    fn apply(&self, change: &Change<NodeClaim>) {
        let claim = change.object();
        let Some(id) = claim.metadata.uid.clone().map(MachineId) else { return };
        let key = (claim.spec.logical_cluster.clone(), claim.spec.node_name.clone());
        let mut machines = self.0.write();
        if change.after.is_some() {
            machines.insert(key, id);
        } else if machines.get(&key) == Some(&id) {
            machines.remove(&key);
        }
    }
}
