//! Rewrites the stored Workspaces and WorkspaceTypes after the server's URL has changed.
//!
//! The same pass gives `root`, and the accounts that an earlier release has created, their LogicalCluster objects. The
//! key [`URL_KEY`] holds the URL of the last complete pass, so an ordinary start costs one read.

use super::{WORKSPACE_TYPES, WORKSPACES, logical_clusters};
use crate::registry::transaction::Outcome;
use crate::registry::{Registry, Transaction};
use crate::request::ROOT_CLUSTER;
use crate::storage::hibernation::Scan;
use crate::storage::keys::KeyParts;
use crate::storage::workspaces::{WorkspaceInfo, stored_object};
use crate::storage::{Target, store_error};
use api::kcp::tenancy::phase;
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use store::keys::KeyKind;
use store::{KeyRange, Op, Txn};

const URL_KEY: Bytes = Bytes::from_static(KeyKind::WorkspaceUrl.prefix().as_bytes());
/// Concurrent transactions share an fsync.
const CONCURRENT_WRITES: usize = 16;

impl Registry {
    /// Brings all workspaces up to date. Idempotent. Does nothing on a server without the Workspace kind.
    pub(crate) async fn upgrade_workspaces(&self) -> Result<(), ApiError> {
        let storage = self.storage();
        let Ok(root_key) = storage.logical_cluster_key(ROOT_CLUSTER) else { return Ok(()) };
        let url = Bytes::from(storage.server_url().unwrap_or_default().to_owned());
        if self.store().get(&URL_KEY, None).await.map_err(store_error)?.is_some_and(|entry| entry.value == url) {
            return Ok(());
        }
        let root = stored_object(self.store().get(&root_key, None).await.map_err(store_error)?)?;
        let mut root =
            root.map_or_else(|| Ok(logical_clusters::new_object(&WorkspaceInfo::root())), |root| root.parse())?;
        let mut workspace = json!({"spec": {}, "status": {"phase": phase::READY}});
        if let Some(url) = storage.workspace_url(ROOT_CLUSTER) {
            workspace["spec"]["URL"] = url.into();
        }
        logical_clusters::copy_status(&workspace, &mut root);
        // An interrupted pass must be repeated even if the server then returns to its earlier URL.
        self.commit_ops(vec![logical_clusters::put(storage, ROOT_CLUSTER, &root)?, Op::Delete { key: URL_KEY }])
            .await?;
        for (group, plural) in [WORKSPACES, WORKSPACE_TYPES] {
            let prefix = storage.workspace_kind(group, plural)?.key_prefix().to_owned();
            let mut range = KeyRange::prefix(prefix.clone());
            // Each page is read at the latest revision, because the pass can outlast the store's history.
            while let Some(page) = Scan::new(range.clone(), &[], None).next_page(storage).await? {
                let Some(last) = page.last() else { break };
                range.start = [&last.key[..], &[0]].concat().into();
                let parts = page.iter().filter_map(|entry| KeyParts::parse(&entry.key, &prefix));
                let writes: Vec<_> = parts.map(|parts| self.rewrite((group, plural), parts)).collect();
                stream::iter(writes).buffer_unordered(CONCURRENT_WRITES).try_collect::<()>().await?;
            }
        }
        self.commit_ops(vec![Op::Put { key: URL_KEY, value: url }]).await
    }

    async fn commit_ops(&self, ops: Vec<Op>) -> Result<(), ApiError> {
        self.store().commit(Txn { conditions: Vec::new(), ops }).await.map(drop).map_err(store_error)
    }

    /// Stores an object again, which lets its strategy derive the server's fields.
    async fn rewrite(&self, (group, plural): (&str, &str), key: KeyParts<'_>) -> Result<(), ApiError> {
        let Some(record) = self.logical_cluster(key.cluster).await? else { return Ok(()) };
        let kind = self.storage().workspace_kind(group, plural)?;
        let target = Target { record: &record, kind, namespace: None, name: key.name };
        for _ in 0..self.options().attempts.max(1) {
            let current = self.storage().read_state(&target).await?;
            let Some(mut object) = current.value.clone() else { return Ok(()) };
            let mut transaction = Transaction::new(self, target, false);
            transaction.writer = crate::registry::accounts::Writer::Server;
            match transaction.commit(&current, Some(&mut object)).await {
                Ok(Outcome::Conflict(_)) => {}
                // The account has no room for a longer URL. Its next write of the object updates the URL.
                Err(error) if error.code == 403 => return Ok(()),
                result => return result.map(drop),
            }
        }
        Err(target.stale_version_error())
    }
}
