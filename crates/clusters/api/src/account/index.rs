//! Finds the workspaces in which an account has Clusters, without visiting all of its workspaces.

use super::{is_account_id, owning_account};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of Clusters in each nested workspace that has any, by account ID. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct WorkspaceIndex(Arc<Mutex<BTreeMap<String, BTreeMap<String, usize>>>>);

impl WorkspaceIndex {
    /// Records a change of a Cluster object in the logical cluster `workspace`.
    pub fn record(&self, workspace: &str, existed: bool, exists: bool) {
        let Some(account) = owning_account(workspace).filter(|_| existed != exists && !is_account_id(workspace)) else {
            return;
        };
        let mut accounts = self.0.lock();
        let workspaces = accounts.entry(account.to_owned()).or_default();
        let count = workspaces.entry(workspace.to_owned()).or_default();
        *count = if exists { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            workspaces.remove(workspace);
        }
        if workspaces.is_empty() {
            accounts.remove(account);
        }
    }

    /// Returns the account's own workspace, followed by its nested workspaces that contain Clusters.
    pub fn workspaces(&self, account: &str) -> Vec<String> {
        let accounts = self.0.lock();
        let nested = accounts.get(account).into_iter().flat_map(BTreeMap::keys).cloned();
        std::iter::once(account.to_owned()).chain(nested).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::{nested_workspace_name, new_account_id};

    #[test]
    fn a_workspace_is_listed_until_its_last_cluster_is_removed() {
        let (index, account) = (WorkspaceIndex::default(), new_account_id("a"));
        let nested = nested_workspace_name(&account, "b");
        for workspace in [&nested, &nested, &account, "root"] {
            index.record(workspace, false, true);
        }
        index.record(&nested, true, true);
        index.record(&nested, true, false);
        assert_eq!(index.workspaces(&account), [account.as_str(), &nested]);
        index.record(&nested, true, false);
        assert!(index.0.lock().is_empty());
    }
}
