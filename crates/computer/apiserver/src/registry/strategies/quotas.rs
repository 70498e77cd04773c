//! ResourceQuotas: updates usage in the same transaction as the write that changes it.
//!
//! A namespace with quotas has a ledger key. Every write that changes usage is conditional on that key and rewrites it.
//! Two writes therefore cannot both start from the same usage, and a new quota can count a stable set of objects. In a
//! namespace without quotas, writes only require that the ledger is still absent.

use crate::concurrency::keyed_mutex::{KeyedGuard, KeyedMutex};
use crate::registry::{Registry, Strategy, Transaction};
use crate::storage::encoding::Stored;
use crate::storage::kinds::core;
use crate::storage::objects::CommitResult;
use crate::storage::selection::{ListOptions, Selection};
use crate::storage::{Kind, LogicalClusterRecord, Target, keys, meta, store_error};
use apimachinery::builtin::admission::quota::{self, Count};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;
use store::{Condition, KeyRange, Op, RangeOptions, Revision, Txn};

fn is_quota(kind: &GroupResource) -> bool {
    kind.group.is_empty() && kind.resource == "resourcequotas"
}

#[derive(Debug)]
pub(super) struct Quotas {
    /// Serializes writers per ledger. This only avoids conflicts; the ledger keeps the count correct.
    pub(super) locks: KeyedMutex,
}

/// The lock of a ledger, which the transaction holds until its commit has finished.
struct LedgerLock {
    _guard: KeyedGuard,
}

impl Quotas {
    async fn lock(&self, ledger: &[u8]) -> LedgerLock {
        LedgerLock { _guard: self.locks.lock(ledger).await }
    }
}

#[async_trait]
impl Strategy for Quotas {
    fn applies_to(&self, _resource: &GroupResource) -> bool {
        // A quota can limit the object count of any kind.
        true
    }

    /// Computes the status of a ResourceQuota, which clients cannot set. The lock keeps the usage stable until the
    /// commit.
    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (registry, target) = (transaction.registry, transaction.target);
        let Some(namespace) = target.namespace.filter(|_| is_quota(target.kind.resource())) else { return Ok(()) };
        let key = keys::ledger(&target.record.name, namespace);
        transaction.extensions.insert(self.lock(&key).await);
        if old.is_some_and(|old| old["spec"] == new["spec"]) {
            // The stored status is always current, so no recount is needed.
            let existing = registry.storage().slot(&target).await?.value.unwrap_or_default();
            meta::set(meta::object_mut(new, "status"), "used", existing["status"].get("used").cloned());
            meta::set(meta::object_mut(new, "status"), "hard", existing["status"].get("hard").cloned());
            return Ok(());
        }
        if !transaction.dry_run && ledger_revision(registry, &key).await?.is_none() {
            // Create the ledger before counting, so that all later writes have to take the lock.
            let ops = vec![Op::Put { key: key.clone(), value: Bytes::new() }];
            let conditions = vec![(key, Condition::Absent)];
            if let CommitResult::Conflict(_) = registry.storage().commit(target.record, Txn { conditions, ops }).await?
            {
                return Err(target.modified());
            }
        }
        let mut count = Count::new(new);
        for counted in quota::counted(new) {
            count_objects(registry, target.record, &counted, namespace, &mut count).await?;
            if is_quota(&counted) && old.is_none() {
                count.add(&counted, new);
            }
        }
        let status = count.status();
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
        let Target { record, kind, namespace, name } = target;
        let is_locked = transaction.extensions.get::<LedgerLock>().is_some();
        let resource = kind.resource();
        let differs = match (old, new) {
            (Some(old), Some(new)) => quota::may_differ(resource, old, new),
            _ => quota::counts(resource),
        };
        let Some(namespace) = namespace.filter(|_| differs || is_locked) else { return Ok(()) };
        let key = keys::ledger(&record.name, namespace);
        let mut ledger = ledger_revision(registry, &key).await?;
        if !is_locked && ledger.is_some() {
            transaction.extensions.insert(self.lock(&key).await);
            ledger = ledger_revision(registry, &key).await?;
        }
        let txn = &mut transaction.txn;
        let Some(read_at) = ledger else {
            txn.conditions.push((key, Condition::Absent));
            return Ok(());
        };
        if let Some(old) = old.filter(|_| is_quota(resource)) {
            ignore_status_conflict(registry, &target, old, txn).await?;
        }
        let mut others = 0;
        if let Some(quotas) = registry.definitions().resource(&core("resourcequotas")) {
            for (other, revision) in list_quotas(registry, quotas, record, namespace).await? {
                let other_target =
                    Target { record, kind: quotas, namespace: Some(namespace), name: meta::field(&other, "name") };
                if is_quota(resource) && other_target.name == name {
                    continue;
                }
                others += 1;
                let charged = quota::charge(&other, resource, old, new);
                let used =
                    charged.map_err(|why| ApiError::forbidden(&resource.group, &resource.resource, name, &why))?;
                if let Some(used) = used {
                    let mut other = other.clone();
                    meta::object_mut(&mut other, "status").insert("used".into(), used);
                    txn.conditions.push((other_target.key(), Condition::ModifiedAt(revision)));
                    txn.ops.push(Op::Put { key: other_target.key(), value: quotas.encode(&other).bytes() });
                }
            }
        }
        txn.conditions.push((key.clone(), Condition::ModifiedAt(read_at)));
        let has_quotas = others > 0 || is_quota(resource) && new.is_some();
        txn.ops.push(if has_quotas { Op::Put { key, value: Bytes::new() } } else { Op::Delete { key } });
        Ok(())
    }

    fn cluster_keys(&self, cluster: &str) -> Vec<KeyRange> {
        vec![keys::cluster_range("quota", cluster)]
    }
}

async fn ledger_revision(registry: &Registry, key: &Bytes) -> Result<Option<Revision>, ApiError> {
    Ok(registry.store().get(key, None).await.map_err(store_error)?.map(|entry| entry.modified))
}

/// Adds the objects of one kind in a namespace to `count`. Custom resources are counted without being decoded.
async fn count_objects(
    registry: &Registry,
    record: &LogicalClusterRecord,
    counted: &GroupResource,
    namespace: &str,
    count: &mut Count<'_>,
) -> Result<(), ApiError> {
    if let Some(kind) = registry.definitions().resource(counted) {
        if kind.is_stored() && kind.is_namespaced() {
            let objects = registry.storage().list_values(kind, record, Some(namespace)).await?;
            objects.iter().for_each(|object| count.add(counted, object));
        }
        return Ok(());
    }
    let range = KeyRange::prefix(keys::cluster_prefix(counted, &record.name, Some(namespace)));
    for entry in registry.store().range(&range, RangeOptions::default()).await.map_err(store_error)?.entries {
        if Stored::decode(&entry.value)?.object().is_some() {
            count.add(counted, &Value::Null);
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
    let slot = registry.storage().slot(target).await?;
    let without_status = |quota: &Value| {
        let mut quota = quota.clone();
        meta::metadata_mut(&mut quota).remove("resourceVersion");
        (quota["metadata"].take(), quota["spec"].take())
    };
    let own = target.key();
    if let Some((_, condition)) = txn.conditions.iter_mut().find(|(key, _)| *key == own)
        && slot.value.is_some_and(|now| without_status(&now) == without_status(old))
    {
        *condition = slot.condition;
    }
    Ok(())
}

async fn list_quotas(
    registry: &Registry,
    kind: &Kind,
    record: &LogicalClusterRecord,
    namespace: &str,
) -> Result<Vec<(Value, Revision)>, ApiError> {
    let selection = Selection::everything(Some(namespace));
    let found = registry.storage().find(kind, Some(record), &selection, &ListOptions::default()).await?;
    found.items.iter().map(|item| Ok((item.value(false)?, item.revision))).collect()
}
