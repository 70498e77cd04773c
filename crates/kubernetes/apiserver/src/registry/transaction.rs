//! Commits the write of one object together with the keys that its strategies add.
//!
//! A strategy is a set of kind-specific write hooks. For example, the one for Services adds a key that allocates the
//! cluster IP, so that the Service and its allocation are committed atomically.

use super::accounts::{Writer, allowance};
use super::operator_work;
use super::{Extensions, Registry};
use crate::auth::author::Author;
use crate::concurrency::sessions::Revocation;
use crate::storage::encoding::{Object, Stored};
use crate::storage::logical_clusters::{check_cluster_name, new_authority};
use crate::storage::objects::{CommitResult, ObjectState};
use crate::storage::usage::metered_account;
use crate::storage::{LogicalClusterKind, LogicalClusterRecord, Reader, Target, meta, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use runtime::KeyedGuard;
use serde_json::Value;
use store::{Condition, Entry, Op, Revision, Txn};

/// The store transaction of one attempt to write an object.
pub struct Transaction<'a> {
    /// The object that is written.
    pub target: Target<'a>,
    /// Whether the transaction will be discarded.
    pub dry_run: bool,
    /// The conditions and operations so far. If a condition fails, the registry treats the write as a conflict and
    /// retries it where the verb allows.
    pub txn: Txn,
    /// State that lives until the commit has finished, such as lock guards.
    pub extensions: Extensions,
    pub(super) registry: &'a Registry,
    /// Whether a client, a controller or the server produced the new content.
    pub(super) writer: Writer,
    pub(super) author: Author,
    /// Set if the write revokes access, for example by stopping a cluster. It selects the open requests to end after
    /// the commit.
    pub(super) revocation: Option<Revocation>,
    locks: Vec<KeyedGuard<Vec<u8>>>,
    conflict_errors: Vec<(Bytes, ApiError)>,
}

pub(super) enum Outcome {
    DryRun,
    /// `stored` is `None` if the object was removed.
    Committed {
        revision: Revision,
        stored: Option<Object>,
        warning: Option<String>,
    },
    /// The condition on this key failed.
    Conflict(Bytes),
}

impl<'a> Transaction<'a> {
    pub(super) fn new(registry: &'a Registry, target: Target<'a>, dry_run: bool) -> Self {
        Self {
            target,
            dry_run,
            txn: Txn::default(),
            extensions: Extensions::default(),
            registry,
            writer: Writer::Client,
            author: Author::Other,
            revocation: None,
            locks: Vec::new(),
            conflict_errors: Vec::new(),
        }
    }

    /// Reads other objects. These reads add no conditions to the transaction.
    pub fn reader(&self) -> &'a Reader {
        self.registry.reader()
    }

    /// Reads a key, and adds the condition that it is unchanged at commit time.
    pub(crate) async fn read_key(&mut self, key: Bytes) -> Result<Option<Entry>, ApiError> {
        let entry = self.registry.store().get(&key, None).await.map_err(store_error)?;
        let condition = entry.as_ref().map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        self.txn.conditions.push((key, condition));
        Ok(entry)
    }

    /// Like [`Self::read_key`], but first waits for other transactions that have locked the key, to avoid conflicts.
    pub(super) async fn lock_key(&mut self, key: Bytes) -> Result<Option<Entry>, ApiError> {
        self.locks.push(self.registry.0.key_locks.lock(key.to_vec()).await);
        self.read_key(key).await
    }

    /// Adds the conditions and operations of `txn`, and holds `locks` until the commit has finished.
    pub(super) fn include(&mut self, txn: Txn, locks: Vec<KeyedGuard<Vec<u8>>>) {
        self.txn.conditions.extend(txn.conditions);
        self.txn.ops.extend(txn.ops);
        self.locks.extend(locks);
    }

    /// Fails the request with `error`, instead of retrying it, if the condition on `key` does not hold.
    pub(crate) fn fail_on_conflict(&mut self, key: Bytes, error: ApiError) {
        self.conflict_errors.push((key, error));
    }

    /// Creates a logical cluster (an isolated Kubernetes API) with a new client CA in this transaction. The transaction
    /// conflicts if the name was ever used.
    pub fn create_logical_cluster(&mut self, name: &str, kind: LogicalClusterKind) -> Result<(), ApiError> {
        check_cluster_name(name)?;
        if !self.dry_run {
            let uid = self.extensions.get::<super::copy::BaseUid>().map_or_else(meta::new_uid, |uid| uid.0.clone());
            let creation = LogicalClusterRecord::new(name, uid, kind, new_authority(name)?).create_txn()?;
            self.txn.conditions.extend(creation.conditions);
            self.txn.ops.extend(creation.ops);
        }
        Ok(())
    }

    /// Replaces the content of `current` with `new`, or removes the object if `new` is `None`.
    pub(super) async fn commit(
        mut self,
        current: &ObjectState,
        mut new: Option<&mut Value>,
    ) -> Result<Outcome, ApiError> {
        let (registry, target, old) = (self.registry, self.target, current.value.as_ref());
        let key = target.key();
        self.txn.conditions.push((key.clone(), current.condition));
        super::sharing::guard_write(&mut self, old.is_none(), new.as_deref())?;
        let mut stored = None;
        if let Some(new) = new.as_deref_mut() {
            for strategy in registry.strategies(target.kind) {
                strategy.before_encode(&mut self, old, new).await?;
            }
            crate::storage::nesting::check(new, old)?;
            registry.check_growth(&target, self.author, old, new)?;
            if !self.dry_run {
                let value = registry.storage().encode_for_storage(target.kind, target.record, new).await?;
                stored = Stored::decode(&value)?.object();
                self.txn.ops.push(Op::Put { key, value });
            }
        } else if !self.dry_run {
            self.txn.ops.push(registry.storage().removal_op(&target, current));
        }
        for strategy in registry.strategies(target.kind) {
            strategy.before_commit(&mut self, old, new.as_deref()).await?;
        }
        if self.dry_run {
            return Ok(Outcome::DryRun);
        }
        let warning = operator_work::record(&mut self, old, new.as_deref()).await?;
        // If a user account owns the cluster, the write counts toward its storage limit, and `allowance` says how far
        // it may exceed the limit. Counting and revocation run in a detached task, so that a cancelled request cannot
        // skip them.
        let account = metered_account(&target.record.name, target.kind.key_prefix().as_bytes());
        let result = match (account.map(|_| allowance(&target, self.writer, old, new.as_deref())), self.revocation) {
            (None, None) => registry.storage().commit(target.record, self.txn).await?,
            (allowance, revocation) => {
                registry.storage().commit_detached(target.record, self.txn, allowance, revocation).await?
            }
        };
        match result {
            CommitResult::Done(revision) => Ok(Outcome::Committed { revision, stored, warning }),
            CommitResult::Conflict(conflict) => {
                match self.conflict_errors.into_iter().find(|(key, _)| *key == conflict) {
                    Some((_, error)) => Err(error),
                    None => Ok(Outcome::Conflict(conflict)),
                }
            }
        }
    }
}
