//! Limits the total size of the records of an account's APIExports.
//!
//! An export's record holds a copy of each of its schemas, and outlives the export while a binding refers to it. The
//! account's stored bytes cover only API objects, so the records have a separate budget of the same size. The size of
//! each record is stored under [`Key::Export`] until the record is removed.

use crate::storage::Storage;
use crate::storage::sharing::{self, EXPORTS, ExportRecord};
use crate::storage::tenancy::{Key, decode};
use api::account::owning_account;
use api::kcp::apis::GROUP;
use apimachinery::status::ApiError;
use store::Op;

/// Returns the operations that charge new or changed records of the cluster `provider` to its account, if it has one.
/// Fails with 403 if the total would grow beyond the account's limit.
pub(in crate::registry) async fn charge(
    storage: &Storage,
    provider: &str,
    records: &[&ExportRecord],
) -> Result<Vec<Op>, ApiError> {
    let Some(account) = owning_account(provider).filter(|_| !records.is_empty()) else { return Ok(Vec::new()) };
    let limit = storage.account_limits(account).await?.map_or(u64::MAX, |limits| limits.stored_bytes);
    let entries = storage.tenancy_entries(Key::Export { account, identity: "" }).await?;
    let mut total = entries.iter().map(decode::<u64>).sum::<Result<u64, _>>()?;
    let mut ops = Vec::new();
    for record in records {
        let identity = sharing::identity(provider, &record.name);
        let key = Key::Export { account, identity: &identity };
        let key_bytes = key.bytes();
        let before = entries.iter().find(|entry| entry.key == key_bytes).map_or(Ok(0), decode::<u64>)?;
        let schema_bytes: usize = record.resources.values().map(|resource| resource.schema_bytes).sum();
        let after = (sharing::encode(record)?.len() + schema_bytes) as u64;
        total = total - before + after;
        if after > before && total > limit {
            let message = format!(
                "the schemas of the account's APIExports would have {total} bytes, but its limit is {limit}; delete \
                 other exports and their bindings, or ask the operator to raise the limit on stored objects"
            );
            return Err(ApiError::forbidden(GROUP, EXPORTS, &record.name, &message));
        }
        ops.push(key.put(&after)?);
    }
    Ok(ops)
}

/// The operation that refunds a record when it is removed.
pub(super) fn refund(identity: &str, record: &ExportRecord) -> Option<Op> {
    owning_account(&record.cluster).map(|account| Key::Export { account, identity }.delete())
}
