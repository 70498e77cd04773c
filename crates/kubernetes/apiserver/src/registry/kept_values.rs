//! Stores the copies of ConfigMaps and Secrets with which the Pods of a waking cluster start.
//!
//! A copy has two keys, which change together: its content, and the revisions that use it. A release reads only the
//! latter. A `path` is an [`Object::path`](node_api::start_values::Object::path).

use super::Registry;
use crate::storage::tenancy::decode;
use crate::storage::usage::Allowance;
use crate::storage::{keys, no_such_cluster, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeSet;
use store::{KeyRange, Op, RangeOptions, Txn};

const CONTENT: &str = "content/";
const REVISIONS: &str = "revisions/";

fn key(cluster: &str, part: &str, path: &str) -> Bytes {
    [keys::kept_values_prefix(cluster).as_str(), part, path].concat().into()
}

fn put_revisions(cluster: &str, path: &str, revisions: &BTreeSet<String>) -> Result<Op, ApiError> {
    let value = serde_json::to_vec(revisions).map_err(ApiError::internal)?;
    Ok(Op::Put { key: key(cluster, REVISIONS, path), value: value.into() })
}

impl Registry {
    /// Keeps `content` for the Pods of `revisions`. The revisions of an earlier copy with other content lose it. Calls
    /// that change the copies of one cluster must not overlap.
    pub async fn keep_values(
        &self,
        cluster: &str,
        path: &str,
        content: &Value,
        mut revisions: BTreeSet<String>,
    ) -> Result<(), ApiError> {
        let mut ops = Vec::new();
        if self.kept_content(cluster, path).await?.as_ref() == Some(content) {
            let existing = self.kept_revisions(cluster, path).await?;
            if existing.is_superset(&revisions) {
                return Ok(());
            }
            revisions.extend(existing);
        } else {
            let value = serde_json::to_vec(content).map_err(ApiError::internal)?;
            ops.push(Op::Put { key: key(cluster, CONTENT, path), value: value.into() });
        }
        ops.push(put_revisions(cluster, path, &revisions)?);
        self.commit_kept_values(cluster, ops).await
    }

    /// Returns the content that is kept for a revision.
    pub async fn find_kept_values(&self, cluster: &str, path: &str, revision: &str) -> Result<Option<Value>, ApiError> {
        if !self.kept_revisions(cluster, path).await?.contains(revision) {
            return Ok(None);
        }
        self.kept_content(cluster, path).await
    }

    /// Releases the copies of all revisions except the `needed` ones. Returns whether any copy remains.
    pub async fn release_kept_values(&self, cluster: &str, needed: &BTreeSet<String>) -> Result<bool, ApiError> {
        let prefix = key(cluster, REVISIONS, "");
        let range = KeyRange::prefix(prefix.clone());
        let listed = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let mut has_copies = false;
        for entry in &listed.entries {
            let path = String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned();
            let revisions: BTreeSet<String> = decode(entry)?;
            let remaining: BTreeSet<String> = revisions.intersection(needed).cloned().collect();
            if remaining.is_empty() {
                let ops = [CONTENT, REVISIONS].map(|part| Op::Delete { key: key(cluster, part, &path) });
                self.commit_kept_values(cluster, ops.into()).await?;
                continue;
            }
            has_copies = true;
            if remaining != revisions {
                self.commit_kept_values(cluster, vec![put_revisions(cluster, &path, &remaining)?]).await?;
            }
        }
        Ok(has_copies)
    }

    async fn kept_content(&self, cluster: &str, path: &str) -> Result<Option<Value>, ApiError> {
        let entry = self.store().get(&key(cluster, CONTENT, path), None).await.map_err(store_error)?;
        entry.as_ref().map(decode).transpose()
    }

    async fn kept_revisions(&self, cluster: &str, path: &str) -> Result<BTreeSet<String>, ApiError> {
        match self.store().get(&key(cluster, REVISIONS, path), None).await.map_err(store_error)? {
            Some(entry) => decode(&entry),
            None => Ok(BTreeSet::new()),
        }
    }

    async fn commit_kept_values(&self, cluster: &str, ops: Vec<Op>) -> Result<(), ApiError> {
        let record = self.logical_cluster(cluster).await?.ok_or_else(|| no_such_cluster(cluster))?;
        // Without conditions, the transaction cannot conflict.
        let txn = Txn { conditions: Vec::new(), ops };
        self.storage().commit_detached(&record, txn, Some(Allowance::Limit), None).await.map(drop)
    }
}
