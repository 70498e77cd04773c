//! Records the writes that only an operator in the cluster can act on, and the responses of the cluster's Pods. The sleep
//! controller reads these records.
//!
//! A record is committed with the write that it describes, so a crash or a failover cannot lose a wake.

use super::{Registry, Transaction};
use crate::auth::author::Author;
use crate::storage::kinds::is_core;
use crate::storage::tenancy::Key;
use crate::storage::{LogicalClusterKind, Storage, Target, meta};
use api::sleep::{OperatorWork, RESPONSE_PERIOD};
use apimachinery::status::ApiError;
use futures_util::StreamExt as _;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Change, KeyRange, Op, Txn, WatchItem};

const CRD_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
/// The finalizers that the server's own controllers remove.
const BUILT_IN_FINALIZERS: [&str; 9] = [
    "batch.kubernetes.io/job-tracking",
    CRD_FINALIZER,
    "disk.socialweb.computer/reclaim",
    FOREGROUND_FINALIZER,
    "kubernetes",
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "orphan",
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection",
];
const IGNORED_WARNING: &str = "the cluster is asleep and spec.sleep.wakeOnWrites is false, so its operators do not see \
    this change; wake it with `cluster wake NAME`";
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The value of [`Key::Work`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WorkRecord {
    written_at: Timestamp,
    object: String,
    /// The UID of the object. It is `None` if an earlier write to another object has no answer yet, because a write to
    /// this object then does not show that the work is done.
    uid: Option<String>,
}

impl WorkRecord {
    fn is_recent(&self, now: Timestamp) -> bool {
        now.duration_since(self.written_at) < RESPONSE_PERIOD
    }
}

/// One change to an object. `new` is `None` if the object is removed.
#[derive(Clone, Copy)]
struct Write<'a> {
    author: Author,
    /// Whether only an operator reconciles the object's kind.
    is_custom: bool,
    is_pod_or_node: bool,
    old: Option<&'a Value>,
    new: Option<&'a Value>,
}

impl Write<'_> {
    fn needs_operator(&self) -> bool {
        match self.author {
            Author::Outside => self.is_custom || self.begins_to_wait_for_operator(),
            // The sleep itself deletes Pods and Nodes, and the garbage collector then deletes their dependents.
            Author::Controller => {
                self.begins_to_wait_for_operator() && !self.is_pod_or_node && !self.belongs_to_pod_or_node()
            }
            Author::Pod | Author::Other => false,
        }
    }

    fn begins_to_wait_for_operator(&self) -> bool {
        let (Some(old), Some(new)) = (self.old, self.new) else { return false };
        !meta::is_deleting(old) && waits_for_operator(new)
    }

    fn belongs_to_pod_or_node(&self) -> bool {
        let mut owners = self.old.into_iter().flat_map(|old| items(&old["metadata"]["ownerReferences"]));
        owners.any(|owner| owner["kind"] == "Pod" || owner["kind"] == "Node")
    }

    /// Whether an operator that makes this write has handled the object. It adds its finalizer before that, and a
    /// deletion is not over while the object exists.
    fn is_answer(&self) -> bool {
        let (Some(old), Some(new)) = (self.old, self.new) else { return true };
        !meta::is_deleting(new) && old["metadata"]["finalizers"] == new["metadata"]["finalizers"]
    }
}

/// Whether an object's deletion waits for a finalizer that no built-in controller removes.
fn waits_for_operator(object: &Value) -> bool {
    let mut finalizers = items(&object["metadata"]["finalizers"]).filter_map(Value::as_str);
    meta::is_deleting(object) && finalizers.any(|finalizer| !BUILT_IN_FINALIZERS.contains(&finalizer))
}

/// Whether an object's deletion waits for that of other objects, which may have an operator's finalizer.
fn waits_for_contents(target: &Target<'_>, object: &Value) -> bool {
    let mut finalizers = items(&object["metadata"]["finalizers"]).filter_map(Value::as_str);
    let has_contents = is_core(target.kind.resource(), "namespaces")
        || finalizers.any(|finalizer| [CRD_FINALIZER, FOREGROUND_FINALIZER].contains(&finalizer));
    meta::is_deleting(object) && has_contents
}

/// Whether the cluster's own Pods could reconcile an object. The provider of an APIExport does so from another cluster.
fn has_local_operators(target: &Target<'_>) -> bool {
    let is_shared = target.kind.grant().is_some() || target.kind.export_identity().is_some();
    target.record.kind == LogicalClusterKind::Cluster && !is_shared
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Adds the records of a write to its transaction. Returns a warning if the write does not wake a cluster that it needs.
pub(super) async fn record(
    transaction: &mut Transaction<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Result<Option<String>, ApiError> {
    let Transaction { target, author, registry, .. } = *transaction;
    if author == Author::Other || !has_local_operators(&target) {
        return Ok(None);
    }
    let storage = registry.storage();
    let cluster = target.record.name.as_str();
    let resource = target.kind.resource();
    let write = Write {
        author,
        is_custom: !target.kind.schema_id().is_empty() && !storage.reconciles(target.kind),
        is_pod_or_node: is_core(resource, "pods") || is_core(resource, "nodes"),
        old,
        new,
    };
    let is_response = author == Author::Pod && resource.group != "coordination.k8s.io";
    if !is_response && !write.needs_operator() {
        return Ok(None);
    }
    let uid = new.or(old).map_or("", |object| meta::field(object, "uid"));
    if is_response {
        let now = Timestamp::now();
        let Some(work) = recent_work(storage, cluster, now).await? else { return Ok(None) };
        transaction.txn.ops.push(Key::LastResponse { cluster }.put(&now)?);
        if work.uid.as_deref() == Some(uid) && write.is_answer() {
            transaction.txn.ops.push(Key::AnsweredWork { cluster }.put(&work.written_at)?);
        }
        return Ok(None);
    }
    transaction.txn.ops.push(new_work_op(storage, &target, uid).await?);
    ignored_warning(storage, cluster).await
}

/// Records a request to delete an object that is already terminating. It changes nothing, but the cluster may have fallen
/// asleep before its operator removed the finalizer. Returns a warning as [`record`] does.
pub(super) async fn record_repeated_deletion(
    storage: &Storage,
    target: &Target<'_>,
    author: Author,
    old: &Value,
) -> Result<Option<String>, ApiError> {
    let may_need_operator = waits_for_operator(old) || waits_for_contents(target, old);
    if author != Author::Outside || !has_local_operators(target) || !may_need_operator {
        return Ok(None);
    }
    let ops = vec![new_work_op(storage, target, meta::field(old, "uid")).await?];
    storage.commit(target.record, Txn { conditions: Vec::new(), ops }).await?;
    ignored_warning(storage, &target.record.name).await
}

async fn new_work_op(storage: &Storage, target: &Target<'_>, uid: &str) -> Result<Op, ApiError> {
    let cluster = target.record.name.as_str();
    let mut record = WorkRecord { written_at: Timestamp::now(), object: describe(target), uid: Some(uid.to_owned()) };
    if let Some(earlier) = recent_work(storage, cluster, record.written_at).await?
        && earlier.uid != record.uid
        && !is_answered(storage, cluster, &earlier).await?
    {
        record.uid = None;
    }
    Key::Work { cluster }.put(&record)
}

async fn recent_work(storage: &Storage, cluster: &str, now: Timestamp) -> Result<Option<WorkRecord>, ApiError> {
    Ok(storage.tenancy_record::<WorkRecord>(Key::Work { cluster }).await?.filter(|work| work.is_recent(now)))
}

async fn ignored_warning(storage: &Storage, cluster: &str) -> Result<Option<String>, ApiError> {
    let is_ignored = storage.tenancy_record::<bool>(Key::IgnoresWork { cluster }).await?.is_some();
    Ok(is_ignored.then(|| IGNORED_WARNING.to_owned()))
}

async fn is_answered(storage: &Storage, cluster: &str, work: &WorkRecord) -> Result<bool, ApiError> {
    Ok(storage.tenancy_record(Key::AnsweredWork { cluster }).await? == Some(work.written_at))
}

fn describe(target: &Target<'_>) -> String {
    let kind = &target.kind.gvk.kind;
    match target.namespace {
        Some(namespace) => format!("{kind} {namespace}/{}", target.name),
        None => format!("{kind} {}", target.name),
    }
}

impl Registry {
    /// Returns the latest write to a logical cluster that needs one of its operators.
    pub async fn operator_work(&self, cluster: &str) -> Result<Option<OperatorWork>, ApiError> {
        let storage = self.storage();
        let Some(record) = storage.tenancy_record::<WorkRecord>(Key::Work { cluster }).await? else { return Ok(None) };
        Ok(Some(OperatorWork {
            is_answered: is_answered(storage, cluster, &record).await?,
            last_response: storage.tenancy_record(Key::LastResponse { cluster }).await?,
            written_at: record.written_at,
            object: record.object,
        }))
    }

    /// Calls `on_change` with each logical cluster that gets [work](Self::operator_work) or an answer, and with `None`
    /// if changes may have been missed. Never returns.
    pub async fn follow_operator_work(&self, on_change: &(dyn Fn(Option<&str>) + Send + Sync)) {
        loop {
            if let Err(error) = self.watch_operator_work(on_change).await {
                tracing::debug!(%error, "the watch on the work of operators failed");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn watch_operator_work(&self, on_change: &(dyn Fn(Option<&str>) + Send + Sync)) -> Result<(), store::Error> {
        let mut items = self.store().watch(&KeyRange::prefix(KeyKind::Work.prefix()), self.store().revision()).await?;
        on_change(None);
        while let Some(item) = items.next().await {
            if let WatchItem::Changes { changes, .. } = item? {
                changes.iter().filter_map(cluster_with_work).for_each(|cluster| on_change(Some(cluster)));
            }
        }
        Ok(())
    }
}

fn cluster_with_work(change: &Change) -> Option<&str> {
    let key = &change.entry()?.key;
    KeyKind::Work.cluster_of(key).or(KeyKind::AnsweredWork.cluster_of(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(finalizers: &[&str], is_deleting: bool, owner_kind: &str) -> Value {
        let mut object = json!({"metadata": {"finalizers": finalizers, "ownerReferences": [{"kind": owner_kind}]}});
        if is_deleting {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        object
    }

    fn write<'a>(author: Author, old: &'a Value, new: &'a Value) -> Write<'a> {
        Write { author, is_custom: false, is_pod_or_node: false, old: Some(old), new: Some(new) }
    }

    #[test]
    fn only_a_write_from_outside_to_a_custom_resource_is_work() {
        let memo = object(&[], false, "");
        for author in [Author::Outside, Author::Pod, Author::Controller, Author::Other] {
            let built_in = write(author, &memo, &memo);
            assert!(!built_in.needs_operator());
            assert_eq!(Write { is_custom: true, ..built_in }.needs_operator(), author == Author::Outside);
        }
    }

    #[test]
    fn a_deletion_is_work_if_it_waits_for_an_operator_and_the_sleep_has_not_caused_it() {
        for (author, finalizer, owner_kind, is_pod_or_node, expected) in [
            (Author::Outside, "example.com/hold", "", true, true),
            (Author::Outside, "kubernetes.io/pvc-protection", "", false, false),
            (Author::Controller, "example.com/hold", "Deployment", false, true),
            (Author::Controller, "example.com/hold", "ReplicaSet", true, false),
            (Author::Controller, "example.com/hold", "Pod", false, false),
            (Author::Pod, "example.com/hold", "", false, false),
        ] {
            let old = object(&[finalizer], false, owner_kind);
            let new = object(&[finalizer], true, owner_kind);
            let deletion = Write { is_pod_or_node, ..write(author, &old, &new) };
            assert_eq!(deletion.needs_operator(), expected, "{author:?} {finalizer} {owner_kind}");
            assert!(!write(author, &new, &new).needs_operator());
        }
    }

    #[test]
    fn a_new_finalizer_and_an_unfinished_deletion_are_no_answer() {
        let plain = object(&[], false, "");
        let held = object(&["example.com/hold"], false, "");
        let deleting = object(&["example.com/hold"], true, "");
        assert!(!write(Author::Pod, &plain, &held).is_answer());
        assert!(write(Author::Pod, &held, &held).is_answer());
        let progress = write(Author::Pod, &deleting, &deleting);
        assert!(!progress.is_answer());
        assert!(Write { new: None, ..progress }.is_answer());
    }
}
