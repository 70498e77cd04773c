//! Reads the nodes that an Infra with `spec.clusterRef` publishes.

use super::State;
use crate::nodes::{ClusterRef, Node, Nodes};
use api::{Cluster, NodeClaim};
use controller_runtime::{Client, ClientError, ListOptions};

pub(super) async fn read(state: &State, workspace: &Client, cluster: &ClusterRef) -> Result<Nodes, ClientError> {
    if workspace.get::<Cluster>("", &cluster.name).await?.is_none() {
        return Ok(Nodes::of_missing_cluster(&cluster.name));
    }
    let mut nodes = Vec::new();
    for claim in workspace.list::<NodeClaim>("", &ListOptions::default()).await? {
        if claim.spec.cluster_name != cluster.name {
            continue;
        }
        if let Some(mut node) = Node::of(&claim) {
            node.status.receipt = receipt(state, &claim);
            nodes.push(node);
        }
    }
    Ok(Nodes::new(nodes))
}

fn receipt(state: &State, claim: &NodeClaim) -> Option<String> {
    let contract = state.contracts().get(&claim.status.rental.as_ref()?.contract)?;
    Some(contract.state.winner.as_ref()?.receipt.as_ref()?.uri.to_string())
}
