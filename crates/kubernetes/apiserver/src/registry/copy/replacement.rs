//! Prepares the restore of a cluster in place, up to the transaction after which it can no longer be cancelled.
//!
//! The new content belongs to a staged cluster that is never published. The caller writes the vault and the volumes
//! under that name. The store's entries are derived for the real cluster and saved under other keys, so
//! the steps after the commit only copy and rename, and no validation or limit can fail them.

use super::in_place::{InPlaceRestore, Marker};
use super::staging::{Entries, cancelled, counted_entries, still_staged, write_entries};
use super::{ClusterContent, NewCluster};
use crate::auth::authentication::tokens;
use crate::registry::Registry;
use crate::storage::encoding::Stored;
use crate::storage::kinds::core;
use crate::storage::tenancy::being_restored;
use crate::storage::{keys, meta, no_such_cluster, sharing, store_error};
use api::account::workspace_of;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use store::{Commit, Condition, Op, Txn};

/// The new objects of an existing cluster.
///
/// Call [`Self::begin`], [`Self::stop_cluster`] and [`Self::commit`] in this order. Whatever their results, then pass
/// the [`InPlaceRestore`], if there is one, to [`Registry::settle_restore`], and discard the staged cluster.
#[derive(Debug)]
pub struct Replacement {
    staged: NewCluster,
    /// The name of the Cluster object.
    name: String,
    cluster: String,
    content: ClusterContent,
}

impl Registry {
    /// Checks that `content` can replace that of the Cluster `name`, whose logical cluster is `cluster`. Writes nothing.
    ///
    /// # Errors
    /// If the content is that of another cluster, or could not be staged.
    pub async fn replacement(
        &self,
        name: &str,
        cluster: &str,
        content: ClusterContent,
    ) -> Result<Replacement, ApiError> {
        let record = self.logical_cluster(cluster).await?.ok_or_else(|| no_such_cluster(cluster))?;
        if record.uid != content.base_uid {
            return Err(ApiError::new(
                409,
                "Conflict",
                "the backup is of another cluster; restore it as a new cluster",
            ));
        }
        let workspace = workspace_of(cluster);
        let staged = self.unchecked_cluster(workspace, name, meta::new_uid(), Value::Null, &record.uid).await?;
        let replacement = Replacement { staged, name: name.to_owned(), cluster: cluster.to_owned(), content };
        replacement.derive().await?;
        Ok(replacement)
    }
}

impl Replacement {
    /// The name under which the caller writes the new vault and volumes.
    pub fn staged_cluster(&self) -> &str {
        self.staged.logical_cluster()
    }

    /// Writes the staging marker.
    pub async fn begin(&mut self) -> Result<(), ApiError> {
        self.staged.claim_name().await
    }

    /// Stops the cluster, and keeps it stopped until the restore is settled. With `stays_stopped`, a successful restore
    /// does not start it again.
    pub async fn stop_cluster(&self, stays_stopped: bool) -> Result<(), ApiError> {
        let key = keys::restore(&self.cluster);
        let stop = |object: &mut Value| {
            if meta::is_deleting(object) {
                return Err(being_deleted());
            }
            let marker = Marker {
                name: self.name.clone(),
                staged_cluster: self.staged_cluster().to_owned(),
                running: object["spec"]["running"].as_bool(),
                stays_stopped,
                saved_backup: None,
            };
            object["spec"]["running"] = false.into();
            let ops = vec![Op::Put { key: key.clone(), value: marker.encode()? }];
            Ok(Txn { conditions: vec![(key.clone(), Condition::Absent)], ops })
        };
        let has_stopped =
            self.staged.registry.update_cluster(&self.name, &self.cluster, &stop, being_restored()).await?;
        if has_stopped { Ok(()) } else { Err(being_deleted()) }
    }

    /// Stages the objects, and decides that the cluster gets the new content. The caller has written the vault and the
    /// volumes durably, and has saved the current content in the backup `saved_backup`.
    ///
    /// # Errors
    /// If the objects can no longer be staged, or the store fails. The restore may be committed nevertheless.
    pub async fn commit(self, saved_backup: &str) -> Result<(), ApiError> {
        let registry = &self.staged.registry;
        let staged_cluster = self.staged_cluster();
        let restore = registry.in_place_restore(staged_cluster).await?.ok_or_else(cancelled)?;
        let (entries, export_conditions) = self.derive().await?;
        let [secrets, others] = restore.staged_prefixes();
        let mut staged_entries = Entries::new();
        for (key, value) in entries {
            let prefix = if key.starts_with(&secrets.target) { &secrets } else { &others };
            staged_entries.push(([&prefix.staged[..], &key[prefix.target.len()..]].concat().into(), value));
        }
        write_entries(registry, &still_staged(staged_cluster), staged_entries).await?;

        let mut conditions = still_staged(staged_cluster);
        conditions.push(restore.condition());
        let own_keys: Vec<Bytes> = conditions.iter().map(|(key, _)| key.clone()).collect();
        conditions.extend(export_conditions);
        let InPlaceRestore { mut marker, .. } = restore;
        marker.saved_backup = Some(saved_backup.to_owned());
        let ops = vec![
            Op::Put { key: keys::restore(&self.cluster), value: marker.encode()? },
            Op::Put { key: keys::replacing(&self.cluster), value: Bytes::new() },
            // Without its marker, the staged cluster cannot be discarded.
            Op::Delete { key: keys::staging(staged_cluster) },
        ];
        match registry.store().commit(Txn { conditions, ops }).await.map_err(store_error)? {
            Commit::Done { .. } => Ok(()),
            Commit::Conflict { key, .. } if own_keys.contains(&key) => Err(cancelled()),
            Commit::Conflict { .. } => {
                Err(ApiError::new(409, "Conflict", "an APIExport that the cluster binds has just changed; try again"))
            }
        }
    }

    /// Returns all entries that the restore writes, and the conditions that the bound APIExports are unchanged.
    async fn derive(&self) -> Result<(Entries, Vec<(Bytes, Condition)>), ApiError> {
        let registry = &self.staged.registry;
        let workspace = workspace_of(&self.cluster);
        let base_uid = &self.content.base_uid;
        let mut target =
            registry.unchecked_cluster(workspace, &self.name, meta::new_uid(), Value::Null, base_uid).await?;
        target.record.name.clone_from(&self.cluster);
        target.set_content(self.content.clone());
        let (target, first, mut rest) = target.take_entries().await?;
        self.keep_tokens(&mut rest).await?;
        let counted = counted_entries(first.iter().chain(&rest));
        registry.storage().check_replacement(&self.cluster, counted).await?;

        // The current exports and bindings end, unless a later entry with the same key continues them.
        let mut endings = registry.export_withdrawals(&self.cluster).await?.concat();
        endings.extend(registry.bound_exports(&self.cluster).await?.iter().map(|export| sharing::pending_op(export)));
        let Txn { conditions, ops } = target.binding_txn;
        let mut entries = BTreeMap::new();
        entries.extend(puts(endings).chain(first).chain(rest).chain(puts(ops)));
        Ok((entries.into_iter().collect(), conditions))
    }

    /// Gives each ServiceAccount token Secret that still exists its current token. The others keep the new token that
    /// every copy gets, so a token that was revoked through its Secret stays invalid.
    async fn keep_tokens(&self, entries: &mut Entries) -> Result<(), ApiError> {
        let registry = &self.staged.registry;
        let Some(kind) = registry.definitions().resource(&core("secrets")) else { return Ok(()) };
        for (key, value) in entries {
            if !key.starts_with(kind.key_prefix().as_bytes()) {
                continue;
            }
            let Some(mut secret) = token_secret(value) else { continue };
            let entry = registry.store().get(key, None).await.map_err(store_error)?;
            let Some(current) = entry.and_then(|entry| token_secret(&entry.value)) else { continue };
            let token = &current["data"]["token"];
            if token.is_string() && meta::field(&current, "uid") == meta::field(&secret, "uid") {
                meta::object_mut(&mut secret, "data").insert("token".into(), token.clone());
                *value = kind.encode(&secret).bytes();
            }
        }
        Ok(())
    }
}

/// Parses a stored Secret if it is readable and holds the token of a ServiceAccount.
fn token_secret(value: &Bytes) -> Option<Value> {
    let secret = Stored::decode(value).ok()?.object()?;
    if secret.field("type") == Some(tokens::SECRET_TYPE) { secret.parse().ok() } else { None }
}

fn puts(ops: Vec<Op>) -> impl Iterator<Item = (Bytes, Bytes)> {
    ops.into_iter().filter_map(|op| match op {
        Op::Put { key, value } => Some((key, value)),
        Op::Delete { .. } | Op::DeleteRange { .. } => None,
    })
}

fn being_deleted() -> ApiError {
    ApiError::new(409, "Conflict", "the cluster is being deleted; restore it when the deletion has finished")
}
