//! Writes a cluster's vault to its archive, and reads it back.
//!
//! Each secret is one `Entry` record between the objects and the volumes. Its key is `vault/<path>`, its value is the
//! secret's history, and its revisions are zero.

use super::api_error;
use apimachinery::status::ApiError;
use backup::Error;
use backup::archive::{Reader, Record};
use backup::stream::StreamReader;
use bytes::Bytes;
use server_base::vault_errors::redacted_api_error;
use store::{Entry, Revision};
use tokio::runtime::Handle;
use vault::clusters::{self, ClusterVaults, MAX_SECRETS};

const KEY_PREFIX: &str = "vault/";

/// Fails during an outage of the vault. Call it before staging a copy that uses the vault, because a staged cluster
/// cannot be discarded during the outage, and would remain until the next start.
pub(super) async fn require_available(vaults: &ClusterVaults, new_cluster: &str) -> Result<(), ApiError> {
    vaults.list(new_cluster, "").await.map(drop).map_err(redacted_api_error)
}

/// Reads the vault of a logical cluster as records.
pub(super) async fn export(vaults: &ClusterVaults, cluster: &str) -> Result<Vec<Record>, ApiError> {
    let to_record = |(path, history): (String, vault::Secret)| {
        let (key, value) = (format!("{KEY_PREFIX}{path}").into(), Bytes::copy_from_slice(history.expose()));
        Record::Entry(Entry { key, value, created: Revision(0), modified: Revision(0) })
    };
    Ok(vaults.export(cluster).await.map_err(redacted_api_error)?.into_iter().map(to_record).collect())
}

/// Stores the secrets that start at `record`, and returns the record that follows them. This function blocks.
pub(super) fn import(
    vaults: &ClusterVaults,
    cluster: &str,
    mut record: Option<Record>,
    reader: &mut Reader<StreamReader>,
    runtime: &Handle,
) -> Result<Option<Record>, ApiError> {
    let mut count = 0;
    while let Some(secret @ Record::Entry(_)) = &record {
        let (path, history) = parse(secret)?;
        count += 1;
        if count > MAX_SECRETS {
            return Err(redacted_api_error(clusters::Error::TooManySecrets));
        }
        runtime.block_on(vaults.import(cluster, path, history)).map_err(|error| match error {
            clusters::Error::Vault(_) | clusters::Error::QuotaExceeded { .. } => redacted_api_error(error),
            _ => ApiError::bad_request(format!("the archive's vault is invalid: {error}")),
        })?;
        record = reader.next_record().map_err(api_error)?;
    }
    Ok(record)
}

/// Stores the records of [`export`], which only this server may have written.
pub(super) async fn restore(vaults: &ClusterVaults, cluster: &str, records: Vec<Record>) -> Result<(), ApiError> {
    for record in &records {
        let (path, history) = parse(record)?;
        vaults.import(cluster, path, history).await.map_err(redacted_api_error)?;
    }
    Ok(())
}

/// Returns the path and the history of the secret in a record.
fn parse(record: &Record) -> Result<(&str, &[u8]), ApiError> {
    if let Record::Entry(entry) = record
        && let Some(path) = str::from_utf8(&entry.key).ok().and_then(|key| key.strip_prefix(KEY_PREFIX))
    {
        return Ok((path, &entry.value));
    }
    Err(api_error(Error::Damaged("a record is out of place")))
}
