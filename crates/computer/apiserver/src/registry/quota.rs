//! ResourceQuotas: what a write takes of them and gives back, in its own transaction.
//!
//! Where there are quotas, their namespace has a ledger: a key that every write writes which changes what is
//! taken. So no two of them count from the same state, and a new quota counts what there is while nothing
//! changes. Where there is none, writes demand only that there still is none.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::value::Stored;
use super::write::{Target, Wrote};
use super::{Registry, failure, keys, meta};
use crate::keyed_mutex::KeyedGuard;
use apimachinery::builtin::admission::quota::{self, Count};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;
use store::{Condition, KeyRange, Op, RangeOptions, Revision, Txn};

/// A writer's turn, to be kept until its transaction is through.
pub(super) type Turn<'a> = KeyedGuard<'a>;

/// Whether a kind's objects are quotas.
fn is_quota(kind: &GroupResource) -> bool {
    kind.group.is_empty() && kind.resource == "resourcequotas"
}

impl Registry {
    async fn turn(&self, ledger: &Bytes) -> Turn<'_> {
        self.0.quota_locks.lock(ledger).await
    }

    async fn ledger(&self, key: &Bytes) -> Result<Option<Revision>, ApiError> {
        Ok(self.store().get(key, None).await.map_err(failure)?.map(|entry| entry.modified))
    }

    /// Sets the status of a quota that is about to be stored, which is nobody else's to say. Nothing that it
    /// counts changes during the turn that is returned.
    pub(super) async fn measure(
        &self,
        target: &Target<'_>,
        old: Option<&Value>,
        new: &mut Value,
        dry_run: bool,
    ) -> Result<Option<Turn<'_>>, ApiError> {
        let Some(namespace) = target.namespace.filter(|_| is_quota(target.kind.resource())) else { return Ok(None) };
        let key = keys::ledger(&target.record.name, namespace);
        let turn = self.turn(&key).await;
        if old.is_some_and(|old| old["spec"] == new["spec"]) {
            // It is kept up to date.
            let known = self.slot(target).await?.value.unwrap_or_default();
            meta::set(meta::section(new, "status"), "used", known["status"].get("used").cloned());
            meta::set(meta::section(new, "status"), "hard", known["status"].get("hard").cloned());
            return Ok(Some(turn));
        }
        if !dry_run && self.ledger(&key).await?.is_none() {
            // From now on, nobody writes without looking for quotas.
            let ops = vec![Op::Put { key: key.clone(), value: Bytes::new() }];
            let conditions = vec![(key, Condition::Absent)];
            if let Wrote::Conflict(_) = self.commit(target.record, Txn { conditions, ops }).await? {
                return Err(target.modified());
            }
        }
        let mut count = Count::new(new);
        for counted in quota::counted(new) {
            self.count(target.record, &counted, namespace, &mut count).await?;
            if is_quota(&counted) && old.is_none() {
                count.add(&counted, new);
            }
        }
        let status = count.status();
        new["status"] = status;
        Ok(Some(turn))
    }

    /// Counts the objects of a kind in a namespace; of kinds that the cluster brings only how many there are.
    async fn count(
        &self,
        record: &LogicalClusterRecord,
        counted: &GroupResource,
        namespace: &str,
        count: &mut Count<'_>,
    ) -> Result<(), ApiError> {
        if let Some(kind) = self.definitions().resource(counted) {
            if kind.is_stored() && kind.is_namespaced() {
                let objects = self.list_values(kind, record, Some(namespace)).await?;
                objects.iter().for_each(|object| count.add(counted, object));
            }
            return Ok(());
        }
        let range = KeyRange::prefix(keys::within(counted, &record.name, Some(namespace)));
        for entry in self.store().range(&range, RangeOptions::default()).await.map_err(failure)?.entries {
            if Stored::decode(&entry.value)?.object().is_some() {
                count.add(counted, &Value::Null);
            }
        }
        Ok(())
    }

    /// Adds to the transaction that makes `new` of `old` what it takes of the quotas of its namespace; `turn` is
    /// that of [`Registry::measure`]. The turn that is returned lasts until the transaction is through.
    ///
    /// # Errors
    /// 403 when there is not enough.
    pub(super) async fn charge<'a>(
        &'a self,
        target: &Target<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
        turn: Option<Turn<'a>>,
        txn: &mut Txn,
    ) -> Result<Option<Turn<'a>>, ApiError> {
        let Target { record, kind, namespace, name } = *target;
        let resource = kind.resource();
        let differs = match (old, new) {
            (Some(old), Some(new)) => quota::may_differ(resource, old, new),
            _ => quota::counts(resource),
        };
        let Some(namespace) = namespace.filter(|_| differs || turn.is_some()) else { return Ok(turn) };
        let key = keys::ledger(&record.name, namespace);
        let mut ledger = self.ledger(&key).await?;
        let turn = match turn {
            None if ledger.is_some() => {
                let turn = self.turn(&key).await;
                ledger = self.ledger(&key).await?;
                Some(turn)
            }
            turn => turn,
        };
        let Some(written) = ledger else {
            txn.conditions.push((key, Condition::Absent));
            return Ok(turn);
        };
        if let Some(old) = old.filter(|_| is_quota(resource)) {
            self.overlook_usage(target, old, txn).await?;
        }
        let mut others = 0;
        if let Some(quotas) = self.definitions().resource(&quotas()) {
            for (other, revision) in self.quotas(quotas, record, namespace).await? {
                let of_other =
                    Target { record, kind: quotas, namespace: Some(namespace), name: meta::field(&other, "name") };
                if is_quota(resource) && of_other.name == name {
                    continue;
                }
                others += 1;
                let charged = quota::charge(&other, resource, old, new);
                let used =
                    charged.map_err(|why| ApiError::forbidden(&resource.group, &resource.resource, name, &why))?;
                if let Some(used) = used {
                    let mut other = other.clone();
                    meta::section(&mut other, "status").insert("used".into(), used);
                    txn.conditions.push((of_other.key(), Condition::ModifiedAt(revision)));
                    txn.ops.push(Op::Put { key: of_other.key(), value: quotas.encode(&other).bytes() });
                }
            }
        }
        txn.conditions.push((key.clone(), Condition::ModifiedAt(written)));
        let still = others > 0 || is_quota(resource) && new.is_some();
        txn.ops.push(if still { Op::Put { key, value: Bytes::new() } } else { Op::Delete { key } });
        Ok(turn)
    }

    /// Lets a quota change, or go, although what is used of it has changed since it was read: in a namespace with
    /// many writers it always has.
    async fn overlook_usage(&self, target: &Target<'_>, old: &Value, txn: &mut Txn) -> Result<(), ApiError> {
        let slot = self.slot(target).await?;
        let said = |quota: &Value| {
            let mut quota = quota.clone();
            meta::of(&mut quota).remove("resourceVersion");
            (quota["metadata"].take(), quota["spec"].take())
        };
        let own = target.key();
        if let Some((_, condition)) = txn.conditions.iter_mut().find(|(key, _)| *key == own)
            && slot.value.is_some_and(|now| said(&now) == said(old))
        {
            *condition = slot.condition;
        }
        Ok(())
    }

    async fn quotas(
        &self,
        kind: &Kind,
        record: &LogicalClusterRecord,
        namespace: &str,
    ) -> Result<Vec<(Value, Revision)>, ApiError> {
        let selection = super::query::Selection::everything(Some(namespace));
        let found = self.find(kind, Some(record), &selection, &super::query::ListOptions::default()).await?;
        found.items.iter().map(|item| Ok((item.value(false)?, item.revision))).collect()
    }
}

fn quotas() -> GroupResource {
    GroupResource { group: String::new(), resource: "resourcequotas".into() }
}
