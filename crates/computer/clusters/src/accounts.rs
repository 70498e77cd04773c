//! Looks up in the informer caches whether a user's account is denied (blocked), and how many nodes it may have.
//!
//! The API server enforces both when a NodeClaim is created, so a stale cache only causes a retry.
//!
//! A Workspace object represents an account, and a NodeClaim represents one node. Each account has its own partition of
//! the API server for its Clusters and NodeClaims.
//!
//! Despite their names, `key.cluster` and `workspace.spec.cluster` hold the account ID here.

use api::account::{ROOT, Resources, is_account_id};
use api::{Cluster, NodeClaim, Workspace};
use controller_runtime::{Change, Informers, ObjectKey, Store};
use std::sync::Arc;

const ACCOUNT_INDEX: &str = "account";

/// An account's node limit, and the number of nodes in its other clusters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeBudget {
    pub(crate) limit: u64,
    pub(crate) used_elsewhere: usize,
}

impl NodeBudget {
    /// Whether the account has no room for another node when this cluster has `node_count` nodes.
    pub(crate) fn is_exhausted_by(self, node_count: usize) -> bool {
        (self.used_elsewhere + node_count) as u64 >= self.limit
    }
}

#[derive(Clone)]
pub(crate) struct Accounts {
    workspaces: Store<Workspace>,
    clusters: Store<Cluster>,
    claims: Store<NodeClaim>,
    default_limits: Resources,
}

impl Accounts {
    pub(crate) fn new(informers: &Informers, default_limits: Resources) -> Self {
        let workspaces = informers.of::<Workspace>().store().clone();
        workspaces.add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        let (clusters, claims) = (informers.of().store().clone(), informers.of().store().clone());
        Self { workspaces, clusters, claims, default_limits }
    }

    pub(crate) fn workspace_key(&self, account: &str) -> Option<ObjectKey> {
        self.workspace(account).map(|(key, _)| key)
    }

    pub(crate) fn is_denied(&self, account: &str) -> bool {
        self.workspace(account).is_some_and(|(_, workspace)| workspace.denial().is_some())
    }

    /// Returns the node budget of a Cluster, or `None` if the Cluster belongs to the operator and not to an account.
    pub(crate) fn node_budget(&self, cluster: &ObjectKey) -> Option<NodeBudget> {
        let (account, defaults) = (&cluster.cluster, self.default_limits);
        is_account_id(account).then(|| {
            let limits = self.workspace(account).map_or(defaults, |(_, workspace)| workspace.limits(defaults));
            let claims = self.claims.in_cluster(account);
            let used_elsewhere = claims.iter().filter(|claim| claim.spec.cluster_name != *cluster.name).count();
            NodeBudget { limit: limits.nodes, used_elsewhere }
        })
    }

    /// Maps an update of a Workspace to its Clusters.
    pub(crate) fn on_workspace_change(&self) -> impl Fn(&Change<Workspace>) -> Vec<ObjectKey> + Send + Sync + use<> {
        let accounts = self.clone();
        move |change| {
            let account = change.before.as_ref().and_then(|workspace| workspace.spec.cluster.as_deref());
            account.map(|account| accounts.cluster_keys(account)).unwrap_or_default()
        }
    }

    /// Maps the removal of a NodeClaim to all Clusters of its account, because they may be waiting for a node.
    pub(crate) fn on_claim_removal(&self) -> impl Fn(&Change<NodeClaim>) -> Vec<ObjectKey> + Send + Sync + use<> {
        let accounts = self.clone();
        move |change| {
            let account = &change.key.cluster;
            if change.after.is_none() && is_account_id(account) { accounts.cluster_keys(account) } else { Vec::new() }
        }
    }

    fn cluster_keys(&self, account: &str) -> Vec<ObjectKey> {
        self.clusters.in_cluster(account).iter().map(|cluster| ObjectKey::of(account, &cluster.metadata)).collect()
    }

    fn workspace(&self, account: &str) -> Option<(ObjectKey, Arc<Workspace>)> {
        is_account_id(account).then(|| self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop())?
    }
}
