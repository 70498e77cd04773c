//! Maintains the LogicalCluster object in each workspace, and keeps it consistent with the workspace's Workspace.
//!
//! A write to either object updates the other in the same transaction. The only change that a client can make to a
//! LogicalCluster is to remove initializers from its status.

use super::{WORKSPACES, is_resource, logical_cluster, status, type_of};
use crate::registry::{Strategy, Transaction, WriteContext};
use crate::request::origin;
use crate::storage::workspaces::{WorkspaceInfo, stored_object};
use crate::storage::{Part, Storage, keys, meta};
use api::kcp::tenancy::{
    CORE_GROUP, LOGICAL_CLUSTER_NAME, PATH_ANNOTATION, PHASE_LABEL, TYPE_ANNOTATION, initializer_label,
};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::{Map, Value, json};
use store::Op;

const LOGICAL_CLUSTERS: (&str, &str) = (CORE_GROUP, "logicalclusters");

#[derive(Debug)]
pub(in crate::registry::strategies) struct LogicalClusters;

#[async_trait]
impl Strategy for LogicalClusters {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_resource(resource, LOGICAL_CLUSTERS)
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let (before, after) = (initializers(old), initializers(new));
        if context.part != Part::Status || after.iter().any(|name| !before.contains(name)) {
            let reason = "the only allowed change is to remove initializers through the status subresource";
            return Err(context.forbidden(new, reason));
        }
        let (user, cluster) = (context.user, &context.record.name);
        let may_remove = |name: &str| origin::initializer(user) == Some(name) || origin::is_operator(user, cluster);
        if let Some(name) = before.iter().find(|name| !after.contains(name) && !may_remove(name)) {
            let reason = format!("only the initializer {name} itself, or the server's operator, can remove it");
            return Err(context.forbidden(new, &reason));
        }
        let remaining: Vec<&str> = before.into_iter().filter(|name| after.contains(name)).collect();
        let remaining = (!remaining.is_empty()).then(|| json!(remaining));
        *new = old.clone();
        meta::set(meta::object_mut(new, "status"), "initializers", remaining);
        Ok(())
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let (kind, owner) =
            (transaction.registry.storage().workspace_kind(WORKSPACES.0, WORKSPACES.1)?, &new["spec"]["owner"]);
        let (parent, name) = (meta::string_field(owner, "cluster"), meta::string_field(owner, "name"));
        let key = keys::object(kind.storage_resource(), parent, None, name);
        let workspace =
            stored_object(transaction.read_key(key.clone()).await?)?.map(|object| object.parse()).transpose()?;
        let Some(mut workspace) = workspace.filter(|workspace| workspace["metadata"]["uid"] == owner["uid"]) else {
            return Err(transaction.target.conflict("its Workspace no longer exists"));
        };
        meta::set(
            meta::object_mut(&mut workspace, "status"),
            "initializers",
            new["status"].get("initializers").cloned(),
        );
        status::update(&mut workspace);
        copy_status(&workspace, new);
        transaction.txn.ops.push(Op::Put { key, value: kind.encode(&workspace).bytes() });
        Ok(())
    }
}

/// Creates or updates the LogicalCluster of the Workspace that `transaction` writes.
pub(super) async fn follow_workspace(
    transaction: &mut Transaction<'_>,
    path: &str,
    workspace: &Value,
) -> Result<(), ApiError> {
    let storage = transaction.registry.storage();
    let cluster = logical_cluster(workspace).unwrap_or_default();
    let stored = stored_object(transaction.read_key(storage.logical_cluster_key(cluster)?).await?)?;
    let stored = stored.map(|object| object.parse()).transpose()?;
    let mut object = match stored.clone() {
        Some(stored) => stored,
        // The logical cluster may already have been purged.
        None if meta::is_deleting(workspace) => return Ok(()),
        None => {
            let mut object = new_object(&WorkspaceInfo { path: path.to_owned(), type_: type_of(workspace) });
            object["spec"]["owner"] = json!({
                "apiVersion": workspace["apiVersion"], "resource": WORKSPACES.1, "name": transaction.target.name,
                "cluster": transaction.target.record.name, "uid": workspace["metadata"]["uid"],
            });
            let initializers = workspace["status"].get("initializers").cloned();
            meta::set(meta::object_mut(&mut object, "spec"), "initializers", initializers);
            object
        }
    };
    copy_status(workspace, &mut object);
    if stored.as_ref() != Some(&object) {
        transaction.txn.ops.push(put(storage, cluster, &object)?);
    }
    Ok(())
}

/// Returns a LogicalCluster without an owner and a status.
pub(super) fn new_object(info: &WorkspaceInfo) -> Value {
    json!({
        "apiVersion": format!("{CORE_GROUP}/{}", api::VERSION),
        "kind": "LogicalCluster",
        "metadata": {
            "name": LOGICAL_CLUSTER_NAME,
            "uid": meta::new_uid(),
            "creationTimestamp": meta::rfc3339(meta::now()),
            "generation": 1,
            "annotations": {PATH_ANNOTATION: info.path, TYPE_ANNOTATION: info.type_.to_string()},
        },
        "spec": {},
    })
}

pub(super) fn put(storage: &Storage, cluster: &str, object: &Value) -> Result<Op, ApiError> {
    let value = storage.workspace_kind(LOGICAL_CLUSTERS.0, LOGICAL_CLUSTERS.1)?.encode(object).bytes();
    Ok(Op::Put { key: storage.logical_cluster_key(cluster)?, value })
}

/// Sets the status of a LogicalCluster, and the labels by which the server and the initializers select it.
pub(super) fn copy_status(workspace: &Value, object: &mut Value) {
    let phase = &workspace["status"]["phase"];
    let mut labels: Map<String, Value> =
        initializers(workspace).into_iter().map(|name| (initializer_label(name), "true".into())).collect();
    labels.insert(PHASE_LABEL.into(), phase.clone());
    meta::metadata_mut(object).insert("labels".into(), labels.into());
    let status = meta::object_mut(object, "status");
    status.insert("phase".into(), phase.clone());
    meta::set(status, "URL", workspace["spec"].get("URL").cloned());
    meta::set(status, "initializers", workspace["status"].get("initializers").cloned());
}

fn initializers(object: &Value) -> Vec<&str> {
    object["status"]["initializers"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}
