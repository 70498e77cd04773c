//! Write hooks for `Cluster` objects, which create, stop and start a cluster in the transaction that writes the object.
//!
//! Each Cluster is backed by a *logical cluster*: an isolated Kubernetes API on this server. The Cluster object itself
//! is stored in a *workspace*, either one of a user's account or the operator's workspace `root`. Stopping a cluster
//! writes its `Closed` key, which makes the server refuse new requests, and ends the open ones.

use crate::concurrency::sessions::Revocation;
use crate::registry::accounts::{Counted, admit_one_more};
use crate::registry::copy::RestoreWrite;
use crate::registry::strategies::workspaces::protect_cluster_metadata;
use crate::registry::{Strategy, Transaction, WriteContext};
use crate::storage::tenancy::{Closed, Key, Sleep, being_restored};
use crate::storage::{LogicalClusterKind, Part, Target, hibernation, keys, meta};
use api::account::{account_of, logical_cluster_name};
use api::sleep::WEBHOOKS_CONDITION;
use api::suspension;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Clusters {
    /// The resource that represents clusters, from [`Options::hosts`](crate::registry::Options::hosts).
    pub(super) resource: Option<GroupResource>,
}

#[async_trait]
impl Strategy for Clusters {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        self.resource.as_ref() == Some(resource)
    }

    fn preserve_fields(&self, _part: Part, old: &Value, new: &mut Value) {
        meta::set(meta::object_mut(new, "status"), "logicalCluster", old["status"].get("logicalCluster").cloned());
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        protect_cluster_metadata(context, &Value::Null, object)
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        protect_cluster_metadata(context, old, new)
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        if old.is_some() || transaction.target.record.kind != LogicalClusterKind::Workspace {
            return Ok(());
        }
        let Target { record: cluster_record, name, .. } = transaction.target;
        // Enforce the account's cluster limit. The result is false in `root`, which belongs to no account.
        let in_account = admit_one_more(transaction, Counted::Clusters).await?;
        let workspace = in_account.then_some(cluster_record.name.as_str());
        // If the name was ever used, the transaction conflicts and the registry retries with a new UID.
        let logical_name = logical_cluster_name(workspace, name, meta::field(new, "uid"));
        transaction.create_logical_cluster(&logical_name, LogicalClusterKind::Cluster)?;
        if let Some(workspace) = workspace {
            transaction.txn.ops.push(Key::Cluster { workspace, name }.put(&logical_name)?);
        }
        meta::add_finalizer(new, api::CLUSTER_FINALIZER);
        meta::object_mut(new, "status").insert("logicalCluster".into(), logical_name.into());
        Ok(())
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let cluster = new.or(old).map_or("", logical_cluster);
        crate::registry::privacy::mark_record(transaction, cluster, old, new).await?;
        if account_of(cluster).is_some() && new.is_none() {
            let Target { record, name, .. } = transaction.target;
            transaction.txn.ops.push(Key::Cluster { workspace: &record.name, name }.delete());
        }
        if let (Some(old), Some(new)) = (old, new) {
            let is_restore = transaction.extensions.get::<RestoreWrite>().is_some();
            let starts = old["spec"]["running"] == false && new["spec"]["running"] != false;
            if starts && !is_restore && transaction.read_key(keys::restore(cluster)).await?.is_some() {
                return Err(being_restored());
            }
            if is_restore || controller_inputs(old) != controller_inputs(new) {
                transaction.txn.ops.push(hibernation::wake_op(cluster));
            }
        }
        match new.and_then(sleep_state) {
            state if state == old.and_then(sleep_state) => {}
            None => transaction.txn.ops.push(Key::Sleep { cluster }.delete()),
            Some(state) => transaction.txn.ops.push(Key::Sleep { cluster }.put(&state)?),
        }
        match (old.is_some_and(ignores_work), new.is_some_and(ignores_work)) {
            (false, true) => transaction.txn.ops.push(Key::IgnoresWork { cluster }.put(&true)?),
            (true, false) => transaction.txn.ops.push(Key::IgnoresWork { cluster }.delete()),
            _ => {}
        }
        match new.and_then(closed_reason) {
            state if state == old.and_then(closed_reason) => {}
            None => transaction.txn.ops.push(Key::Closed { cluster }.delete()),
            Some(state) => {
                transaction.txn.ops.push(Key::Closed { cluster }.put(&state)?);
                transaction.revocation = Some(Revocation::Cluster(cluster.to_owned()));
            }
        }
        Ok(())
    }
}

fn logical_cluster(object: &Value) -> &str {
    meta::string_field(&object["status"], "logicalCluster")
}

/// The fields of a Cluster that affect how its objects are reconciled. Changing one wakes a hibernated cluster.
fn controller_inputs(object: &Value) -> [&Value; 4] {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null);
    [&object["spec"], &object["metadata"]["annotations"], &object["status"]["sleep"], &ready["reason"]]
}

/// The part of a Cluster's status that requests to the cluster itself need.
fn sleep_state(object: &Value) -> Option<Sleep> {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let suspension = conditions.clone().find(|condition| condition["type"] == suspension::CONDITION);
    // A call resumes a suspended webhook. If that fails, the Pod must wait as it does in a wake.
    if suspension.and_then(|condition| suspension::Step::from_reason(condition["reason"].as_str()?)).is_some() {
        return Some(Sleep::WaitingForWebhooks);
    }
    if object["status"]["sleep"]["phase"] == "Asleep" {
        return Some(Sleep::Asleep);
    }
    let is_waiting =
        conditions.any(|condition| condition["type"] == WEBHOOKS_CONDITION && condition["status"] == "True");
    is_waiting.then_some(Sleep::WaitingForWebhooks)
}

fn ignores_work(object: &Value) -> bool {
    object["status"]["sleep"]["phase"] == "Asleep" && object["spec"]["sleep"]["wakeOnWrites"] == false
}

/// The reason that the cluster rejects requests, if any. Deleting an account's cluster revokes its credentials
/// immediately, whereas a cluster in `root` serves requests until it is purged.
fn closed_reason(object: &Value) -> Option<Closed> {
    if meta::is_deleting(object) && account_of(logical_cluster(object)).is_some() {
        return Some(Closed::Deleted);
    }
    (object["spec"]["running"] == false).then_some(Closed::Stopped)
}
