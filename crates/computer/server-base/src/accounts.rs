//! Lists the accounts that this replica owns.

use api::Workspace;
use api::account::ROOT;
use controller_runtime::{Informer, Informers};
use std::sync::Arc;

/// The accounts in this replica's shards. It shares the controllers' informer, so a list does not read the store.
#[derive(Clone)]
pub struct OwnedAccounts(Informer<Workspace>);

impl OwnedAccounts {
    /// Uses the informer of Workspaces in `informers`.
    pub fn new(informers: &Informers) -> Self {
        Self(informers.of())
    }

    /// Waits for the informer's initial list, and returns the accounts' Workspaces.
    pub async fn list(&self) -> Vec<Arc<Workspace>> {
        self.0.synced().await;
        self.0.store().in_cluster(ROOT)
    }
}
