//! API sharing: the write logic of APIResourceSchemas, APIExports and APIBindings.
//!
//! A *provider* cluster offers resources in an APIExport, and a *consumer* cluster serves them through an APIBinding.
//! A binding is completed in the transaction that creates it. [`refresh`] updates the bindings of an export that has
//! changed. `storage::sharing` describes the keys.

pub(super) mod binder;
mod bindings;
pub(super) mod budget;
pub(super) mod exports;
mod permissions;
pub(crate) mod refresh;
mod schemas;

use super::{Registry, Strategy, Transaction};
use crate::auth::authentication::tokens;
use crate::storage::defaulting::to_storage_kind;
use crate::storage::kinds::{StorageVersion, is_core};
use crate::storage::sharing::{self, EXPORTS, ExportRecord, grants};
use crate::storage::{Kind, Target, meta, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use store::{Condition, KeyRange, Op, RangeOptions, Txn};

/// The types of Secrets that hold or define a credential for the cluster's API.
const CREDENTIAL_TYPES: [&str; 2] = [tokens::SECRET_TYPE, "bootstrap.kubernetes.io/token"];

pub(super) fn strategies() -> [Arc<dyn Strategy>; 5] {
    [
        Arc::new(bindings::ApiBindings),
        Arc::new(bindings::CrdNames),
        Arc::new(exports::ApiExports),
        Arc::new(exports::EndpointSlices),
        Arc::new(schemas::Schemas),
    ]
}

/// Decodes the `spec` of a valid object of `kind`, in the storage version.
pub(super) fn spec<T: DeserializeOwned>(kind: &Kind, object: &Value) -> Result<T, ApiError> {
    let spec = match kind.storage_version() {
        StorageVersion::Other { conversion, .. } => to_storage_kind(conversion, object)["spec"].take(),
        _ => object["spec"].clone(),
    };
    serde_json::from_value(spec).map_err(|error| ApiError::bad_request(format!("the spec is invalid: {error}")))
}

/// Makes a write depend on the binding that defines its kind, and on the grant under which a provider makes it.
///
/// This applies to all kinds. It is not a [`Strategy`], whose hooks would allocate in every write.
pub(super) fn guard_write(
    transaction: &mut Transaction<'_>,
    is_create: bool,
    new: Option<&Value>,
) -> Result<(), ApiError> {
    let Target { record, kind, name, .. } = transaction.target;
    let forbidden =
        |message: &str| ApiError::forbidden(&kind.resource().group, &kind.resource().resource, name, message);
    if let Some(grant) = kind.grant() {
        if new.is_some_and(|new| !grant.selects(name, &new["metadata"]["labels"])) {
            return Err(forbidden(&format!("the labels must match the accepted permission claim: {}", grant.labels)));
        }
        let is_credential = |secret: &Value| CREDENTIAL_TYPES.contains(&meta::string_field(secret, "type"));
        if is_core(kind.resource(), "secrets") && new.is_some_and(is_credential) {
            return Err(forbidden("a permission claim does not allow writing ServiceAccount or bootstrap tokens"));
        }
        transaction.txn.conditions.push((grant.key.clone(), Condition::ModifiedAt(grant.revision)));
        transaction.fail_on_conflict(grant.key.clone(), forbidden("the cluster's APIBinding has changed; try again"));
    }
    if let Some(identity) = kind.export_identity().filter(|_| is_create) {
        // Either this create or the removal of the binding conflicts, so no object is left without a definition.
        let key = grants::key(kind.resource(), &record.name, identity);
        transaction.txn.conditions.push((key.clone(), Condition::Present));
        transaction.fail_on_conflict(key, ApiError::no_such_path());
        transaction.txn.ops.push(Op::Put { key: sharing::created_key(&record.name), value: Bytes::new() });
    }
    Ok(())
}

impl Registry {
    /// Marks the exports of a cluster that is about to be purged as deleted. Returns the identities of the exports that
    /// the cluster binds, for [`Self::release_exports`].
    pub(super) async fn withdraw_exports(&self, cluster: &str) -> Result<Vec<String>, ApiError> {
        for ops in self.export_withdrawals(cluster).await? {
            self.store().commit(Txn { conditions: Vec::new(), ops }).await.map_err(store_error)?;
        }
        self.bound_exports(cluster).await
    }

    /// Returns the operations that mark each export of a cluster as deleted.
    pub(super) async fn export_withdrawals(&self, cluster: &str) -> Result<Vec<Vec<Op>>, ApiError> {
        let mut withdrawals = Vec::new();
        let prefix = crate::storage::keys::cluster_prefix(&sharing::internal(EXPORTS), cluster, Some("_"));
        let range = KeyRange::prefix(prefix.clone());
        for entry in self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?.entries {
            let identity = sharing::identity(cluster, &String::from_utf8_lossy(&entry.key[prefix.len()..]));
            if let Some(export) = self.storage().export(&identity).await? {
                withdrawals.push(exports::record_ops(&identity, &ExportRecord { deleted: true, ..export.record })?);
            }
        }
        Ok(withdrawals)
    }

    /// Returns the identities of the exports that a cluster binds.
    pub(super) async fn bound_exports(&self, cluster: &str) -> Result<Vec<String>, ApiError> {
        Ok(self.storage().bindings(cluster).await?.0.into_values().map(|binding| binding.identity).collect())
    }

    /// Lets [`refresh`] remove the records of those exports that are deleted and have lost their last binding.
    pub(super) async fn release_exports(&self, identities: &[String]) -> Result<(), ApiError> {
        for identity in identities {
            if self.storage().export(identity).await?.is_some_and(|export| export.record.deleted) {
                let txn = Txn { conditions: Vec::new(), ops: vec![sharing::pending_op(identity)] };
                self.store().commit(txn).await.map_err(store_error)?;
            }
        }
        Ok(())
    }
}
