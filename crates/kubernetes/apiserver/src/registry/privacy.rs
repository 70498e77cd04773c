//! The registry's part in private clusters: it keeps the [marks](crate::storage::privacy) of a cluster's record equal to
//! the Cluster's settings, and finds the owner for the members' sign-in.

use super::{Registry, Transaction};
use crate::storage::keys;
use crate::storage::privacy::Marks;
use crate::storage::tenancy::{Account, Key};
use api::access::AccessMode;
use api::account::{DID_ANNOTATION, OPERATOR_DID, account_of, is_workspace};
use api::outbound::Outbound;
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
    let marks_of = |object: &Value| Marks {
        is_private: AccessMode::of_object(object) == AccessMode::Private,
        blocks_outbound: Outbound::of_object(object) == Outbound::Block,
    };
    let Some(marks) = new.map(marks_of) else { return Ok(()) };
    if marks == Marks::default() && old.map(marks_of).unwrap_or_default() == marks {
        return Ok(());
    }
    let record_key = keys::logical_cluster(cluster);
    if old.is_none() {
        // This transaction creates the record.
        for op in &mut transaction.txn.ops {
            if let Op::Put { key, value } = op
                && *key == record_key
            {
                *value = marks.write(value)?;
            }
        }
        return Ok(());
    }
    // The record decides, because an earlier release may have stored the annotation without a mark.
    if let Some(entry) = transaction.read_key(record_key.clone()).await?
        && Marks::of_record(&entry.value)? != marks
    {
        let value = marks.write(&entry.value)?;
        transaction.txn.ops.push(Op::Put { key: record_key, value });
    }
    Ok(())
}

impl Registry {
    /// Returns the DID of the account that owns the logical cluster of a Cluster, unless that account was deleted.
    pub async fn cluster_owner(&self, cluster: &str) -> Result<Option<String>, ApiError> {
        if is_workspace(cluster) {
            return Ok(None);
        }
        let Some(account) = account_of(cluster) else { return Ok(Some(OPERATOR_DID.to_owned())) };
        let record = self.storage().tenancy_record::<Account>(Key::Account { account }).await?;
        Ok(record.and_then(|mut record| record.annotations.remove(DID_ANNOTATION)))
    }
}
