//! The registry's part in private clusters: it keeps the [mark](crate::storage::privacy) of a cluster's record equal to
//! the Cluster's access mode, and finds the owner for the members' sign-in.

use super::{Registry, Transaction};
use crate::storage::tenancy::{Account, Key};
use crate::storage::{keys, privacy};
use api::access::AccessMode;
use api::account::{DID_ANNOTATION, account_of};
use apimachinery::status::ApiError;
use serde_json::Value;
use store::Op;

/// Adds the change of the mark to the write of a Cluster, whose logical cluster is `cluster`.
pub(super) async fn mark_record(
    transaction: &mut Transaction<'_>,
    cluster: &str,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Result<(), ApiError> {
    let is_private = |object: &Value| AccessMode::of_object(object) == AccessMode::Private;
    let Some(new) = new else { return Ok(()) };
    if !is_private(new) && !old.is_some_and(is_private) {
        return Ok(());
    }
    let record_key = keys::logical_cluster(cluster);
    if old.is_none() {
        // This transaction creates the record.
        for op in &mut transaction.txn.ops {
            if let Op::Put { key, value } = op
                && *key == record_key
            {
                *value = privacy::with_mark(value, true)?;
            }
        }
        return Ok(());
    }
    // The record decides, because an earlier release may have stored the annotation without a mark.
    if let Some(entry) = transaction.read_key(record_key.clone()).await?
        && privacy::is_marked(&entry.value)? != is_private(new)
    {
        let value = privacy::with_mark(&entry.value, is_private(new))?;
        transaction.txn.ops.push(Op::Put { key: record_key, value });
    }
    Ok(())
}

impl Registry {
    /// Returns the DID of the account that owns a logical cluster, if an account does.
    pub async fn cluster_owner(&self, cluster: &str) -> Result<Option<String>, ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(None) };
        let record = self.storage().tenancy_record::<Account>(Key::Account { account }).await?;
        Ok(record.and_then(|mut record| record.annotations.remove(DID_ANNOTATION)))
    }
}
