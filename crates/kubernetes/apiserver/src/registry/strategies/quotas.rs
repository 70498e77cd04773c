//! ResourceQuotas: updates usage in the same transaction as the write that changes it.
//!
//! A namespace with quotas has a ledger key. Every write that changes usage is conditional on that key and rewrites it.
//! Two writes therefore cannot both start from the same usage, and a new quota can count a stable set of objects. In a
//! namespace without quotas, writes only require that the ledger is still absent.

use super::pods;
use crate::registry::{Registry, Strategy, Transaction};
use crate::storage::encoding::Stored;
use crate::storage::kinds::{core, is_core};
use crate::storage::objects::CommitResult;
use crate::storage::selection::{ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord, Target, keys, meta, store_error};
use apimachinery::builtin::admission::quota::{self, UsageCounter};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use runtime::{KeyedGuard, KeyedMutex};
use serde_json::Value;
use store::{Condition, KeyRange, Op, RangeOptions, Revision, Txn};

fn is_quota(kind: &GroupResource) -> bool {
    kind.group.is_empty() && kind.resource == "resourcequotas"
}

#[derive(Debug)]
pub(super) struct Quotas {
    /// Serializes writers per ledger. This only avoids conflicts; the ledger keeps the count correct.
    pub(super) locks: KeyedMutex<Vec<u8>>,
}

/// The lock of a ledger, which the transaction holds until its commit has finished.
struct LedgerLock {
    _guard: KeyedGuard<Vec<u8>>,
}

impl Quotas {
    async fn lock(&self, ledger: &[u8]) -> LedgerLock {
        LedgerLock { _guard: self.locks.lock(ledger.to_vec()).await }
    }
}

#[async_trait]
impl Strategy for Quotas {
    fn applies_to(&self, _resource: &GroupResource) -> bool {
        // A quota can limit the object count of any kind.
        true
    }

    /// Computes the status of a ResourceQuota. Clients can overwrite `status.hard`, which is only informational, but not
    /// `status.used`. The lock keeps the usage stable until the commit.
    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (registry, target) = (transaction.registry, transaction.target);
        let Some(namespace) = target.namespace.filter(|_| is_quota(target.kind.resource())) else { return Ok(()) };
        let key = keys::quota_ledger(&target.record.name, namespace);
        transaction.extensions.insert(self.lock(&key).await);
        if old.is_some_and(|old| old["spec"] == new["spec"]) {
            // The stored status is always current, so no recount is needed.
            let existing = registry.storage().read_state(&target).await?.value.unwrap_or_default();
            meta::set(meta::object_mut(new, "status"), "used", existing["status"].get("used").cloned());
            return Ok(());
        }
        if !transaction.dry_run && ledger_revision(registry, &key).await?.is_none() {
            // Create the ledger before counting, so that all later writes have to take the lock.
            let ops = vec![Op::Put { key: key.clone(), value: Bytes::new() }];
            let conditions = vec![(key, Condition::Absent)];
            if let CommitResult::Conflict(_) = registry.storage().commit(target.record, Txn { conditions, ops }).await?
            {
                return Err(target.stale_version_error());
            }
        }
        let mut usage = UsageCounter::new(new);
        for counted_resource in quota::tracked_kinds(new) {
            count_objects(registry, target.record, &counted_resource, namespace, &mut usage).await?;
            if is_quota(&counted_resource) && old.is_none() {
                usage.add(&counted_resource, new);
            }
        }
        let status = usage.status();
        new["status"] = status;
        Ok(())
    }

    /// Charges the change from `old` to `new` to the namespace's quotas. Fails with 403 if one is exceeded.
    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let (registry, target) = (transaction.registry, transaction.target);
        let Target { record: cluster_record, kind, namespace, name } = target;
        let is_locked = transaction.extensions.get::<LedgerLock>().is_some();
        let resource = kind.resource();
        let may_change_usage = match (old, new) {
            (Some(old), Some(new)) if is_core(resource, "pods") && pods::keeps_quota_usage(new, old) => false,
            (Some(old), Some(new)) => quota::update_affects_usage(resource, old, new),
            _ => quota::is_tracked(resource),
        };
        let Some(namespace) = namespace.filter(|_| may_change_usage || is_locked) else { return Ok(()) };
        let key = keys::quota_ledger(&cluster_record.name, namespace);
        let mut ledger = ledger_revision(registry, &key).await?;
        if !is_locked && ledger.is_some() {
            transaction.extensions.insert(self.lock(&key).await);
            ledger = ledger_revision(registry, &key).await?;
        }
        let txn = &mut transaction.txn;
        let Some(read_revision) = ledger else {
            txn.conditions.push((key, Condition::Absent));
            return Ok(());
        };
        if let Some(old) = old.filter(|_| is_quota(resource)) {
            ignore_status_conflict(registry, &target, old, txn).await?;
        }
        let mut other_quota_count = 0;
        if let Some(quota_kind) = registry.definitions().resource(&core("resourcequotas")) {
            for (quota_object, revision) in list_quotas(registry, quota_kind, cluster_record, namespace).await? {
                let quota_target = Target {
                    record: cluster_record,
                    kind: quota_kind,
                    namespace: Some(namespace),
                    name: meta::field(&quota_object, "name"),
                };
                if is_quota(resource) && quota_target.name == name {
                    continue;
                }
                other_quota_count += 1;
                let charged = quota::charge(&quota_object, resource, old, new);
                let used =
                    charged.map_err(|error| ApiError::forbidden(&resource.group, &resource.resource, name, &error))?;
                if let Some(used) = used {
                    let mut quota_object = quota_object.clone();
                    meta::object_mut(&mut quota_object, "status").insert("used".into(), used);
                    txn.conditions.push((quota_target.key(), Condition::ModifiedAt(revision)));
                    txn.ops.push(Op::Put { key: quota_target.key(), value: quota_kind.encode(&quota_object).bytes() });
                }
            }
        }
        txn.conditions.push((key.clone(), Condition::ModifiedAt(read_revision)));
        let has_quotas = other_quota_count > 0 || is_quota(resource) && new.is_some();
        txn.ops.push(if has_quotas { Op::Put { key, value: Bytes::new() } } else { Op::Delete { key } });
        Ok(())
    }
}

async fn ledger_revision(registry: &Registry, key: &Bytes) -> Result<Option<Revision>, ApiError> {
    Ok(registry.store().get(key, None).await.map_err(store_error)?.map(|entry| entry.modified))
}

/// Adds the objects of one kind in a namespace to `usage`. Custom resources are counted without being decoded.
async fn count_objects(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
    counted_resource: &GroupResource,
    namespace: &str,
    usage: &mut UsageCounter<'_>,
) -> Result<(), ApiError> {
    if let Some(kind) = registry.definitions().resource(counted_resource) {
        if kind.is_stored() && kind.is_namespaced() {
            let objects = registry.storage().list_values(kind, cluster_record, Some(namespace)).await?;
            objects.iter().for_each(|object| usage.add(counted_resource, object));
        }
        return Ok(());
    }
    let range = KeyRange::prefix(keys::cluster_prefix(counted_resource, &cluster_record.name, Some(namespace)));
    for entry in registry.store().range(&range, RangeOptions::default()).await.map_err(store_error)?.entries {
        if Stored::decode(&entry.value)?.object().is_some() {
            usage.add(counted_resource, &Value::Null);
        }
    }
    Ok(())
}

/// Lets an update or delete of a quota succeed if only its status has changed since it was read. In a busy namespace,
/// it would otherwise always conflict.
async fn ignore_status_conflict(
    registry: &Registry,
    target: &Target<'_>,
    old: &Value,
    txn: &mut Txn,
) -> Result<(), ApiError> {
    let current = registry.storage().read_state(target).await?;
    let without_status = |quota: &Value| {
        let mut quota = quota.clone();
        meta::metadata_mut(&mut quota).remove("resourceVersion");
        (quota["metadata"].take(), quota["spec"].take())
    };
    let quota_key = target.key();
    if let Some((_, condition)) = txn.conditions.iter_mut().find(|(key, _)| *key == quota_key)
        && current.value.is_some_and(|latest| without_status(&latest) == without_status(old))
    {
        *condition = current.condition;
    }
    Ok(())
}

async fn list_quotas(
    registry: &Registry,
    kind: &Kind,
    cluster_record: &LogicalClusterRecord,
    namespace: &str,
) -> Result<Vec<(Value, Revision)>, ApiError> {
    let selection = Selection::everything(Some(namespace));
    let found = registry.storage().list_page(kind, Some(cluster_record), &selection, &ListOptions::default()).await?;
    found.items.iter().map(|item| Ok((item.value(false)?, item.revision))).collect()
}
