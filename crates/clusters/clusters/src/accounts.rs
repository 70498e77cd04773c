//! Looks up in the informer caches whether a user's account is denied (blocked), and how many nodes it may have.
//!
//! The API server enforces both when a NodeClaim is created, so a stale cache only causes a retry.
//!
//! A Workspace object represents an account, and a NodeClaim represents one node. Each account has its own partition of
//! the API server for its Clusters and NodeClaims, and can have nested ones.
//!
//! Despite their names, `key.cluster` and `workspace.spec.cluster` hold the name of such a partition here. That of the
//! topmost one is the account ID.

use crate::Defaults;
use api::account::{LimitState, MonthlyResource, ROOT, WorkspaceIndex, owning_account};
use api::market::REPLACES_ANNOTATION;
use api::{Cluster, NodeClaim, Workspace};
use controller_runtime::{Change, Informers, ObjectKey, Store};
use scheduling::meta::annotation;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

const ACCOUNT_INDEX: &str = "account";

/// An account's node limit, and the number of nodes in its other clusters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeBudget {
    pub(crate) limit: u64,
    pub(crate) used_elsewhere: usize,
    /// The part of `used_elsewhere` that is being replaced, and whose replacement is counted too.
    pub(crate) replaced_elsewhere: usize,
}

impl NodeBudget {
    /// Whether the account has no room for another node when this cluster has `node_count` nodes.
    pub(crate) fn is_exhausted_by(self, node_count: usize) -> bool {
        (self.used_elsewhere + node_count) as u64 >= self.limit
    }

    /// Returns the budget that applies once the other clusters have released their replaced nodes.
    pub(crate) fn after_replacements(self) -> Self {
        Self { used_elsewhere: self.used_elsewhere - self.replaced_elsewhere, replaced_elsewhere: 0, ..self }
    }
}

#[derive(Clone)]
pub(crate) struct Accounts {
    workspaces: Store<Workspace>,
    clusters: Store<Cluster>,
    claims: Store<NodeClaim>,
    /// The workspaces in which each account has Clusters.
    index: WorkspaceIndex,
    defaults: watch::Receiver<Defaults>,
}

impl Accounts {
    pub(crate) fn new(informers: &Informers, defaults: watch::Receiver<Defaults>) -> Self {
        let workspaces = informers.of::<Workspace>().store().clone();
        workspaces.add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        let (clusters, claims) = (informers.of::<Cluster>().store().clone(), informers.of().store().clone());
        let index = WorkspaceIndex::default();
        let handler_index = index.clone();
        clusters.on_change(move |change| {
            handler_index.record(&change.key.cluster, change.before.is_some(), change.after.is_some());
        });
        Self { workspaces, clusters, claims, index, defaults }
    }

    /// Whether the account that a workspace belongs to is denied.
    pub(crate) fn is_denied(&self, workspace: &str) -> bool {
        owning_account(workspace).and_then(|id| self.account(id)).is_some_and(|account| account.denial().is_some())
    }

    /// Whether the account that a workspace belongs to has reached its monthly limit on node-hours.
    pub(crate) fn is_out_of_node_hours(&self, workspace: &str) -> bool {
        let account = owning_account(workspace).and_then(|id| self.account(id));
        account.is_some_and(|account| account.limit_state(MonthlyResource::NodeSeconds) == LimitState::Exhausted)
    }

    /// Returns the node budget of a Cluster, or `None` if the Cluster belongs to the operator and not to an account.
    pub(crate) fn node_budget(&self, cluster: &ObjectKey) -> Option<NodeBudget> {
        let (account, defaults) = (owning_account(&cluster.cluster)?, self.defaults.borrow().account_limits);
        let limits = self.account(account).map_or(defaults, |account| account.limits(defaults));
        let mut budget = NodeBudget { limit: limits.nodes, used_elsewhere: 0, replaced_elsewhere: 0 };
        for workspace in self.index.workspaces(account).iter() {
            let mut others = self.claims.in_cluster(workspace);
            others.retain(|claim| **workspace != *cluster.cluster || claim.spec.cluster_name != *cluster.name);
            others.retain(|claim| !claim.is_suspended());
            let replaced: BTreeSet<&str> =
                others.iter().filter_map(|claim| annotation(&claim.metadata, REPLACES_ANNOTATION)).collect();
            budget.used_elsewhere += others.len();
            budget.replaced_elsewhere +=
                others.iter().filter(|claim| replaced.contains(claim.spec.node_name.as_str())).count();
        }
        Some(budget)
    }

    /// Maps an update of an account's Workspace to all Clusters of the account.
    pub(crate) fn on_workspace_change(&self) -> impl Fn(&Change<Workspace>) -> Vec<ObjectKey> + Send + Sync + use<> {
        let accounts = self.clone();
        move |change| {
            let before = change.before.as_ref().filter(|_| &*change.key.cluster == ROOT);
            let account = before.and_then(|workspace| workspace.spec.cluster.as_deref());
            account.map(|account| accounts.cluster_keys(account)).unwrap_or_default()
        }
    }

    /// Maps the removal or suspension of a NodeClaim to all Clusters of its account, because they may be waiting for a node.
    pub(crate) fn on_claim_removal(&self) -> impl Fn(&Change<NodeClaim>) -> Vec<ObjectKey> + Send + Sync + use<> {
        let accounts = self.clone();
        move |change| {
            let account = owning_account(&change.key.cluster).filter(|_| frees_node(change));
            account.map(|account| accounts.cluster_keys(account)).unwrap_or_default()
        }
    }

    fn cluster_keys(&self, account: &str) -> Vec<ObjectKey> {
        let mut keys = Vec::new();
        for workspace in self.index.workspaces(account) {
            let clusters = self.clusters.in_cluster(&workspace);
            keys.extend(clusters.iter().map(|cluster| ObjectKey::of(workspace.as_str(), &cluster.metadata)));
        }
        keys
    }

    fn account(&self, id: &str) -> Option<Arc<Workspace>> {
        self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), id).pop().map(|(_, workspace)| workspace)
    }
}

fn frees_node(change: &Change<NodeClaim>) -> bool {
    let was_suspended = change.before.as_ref().is_none_or(|before| before.is_suspended());
    change.after.as_ref().is_none_or(|after| after.is_suspended() && !was_suspended)
}
