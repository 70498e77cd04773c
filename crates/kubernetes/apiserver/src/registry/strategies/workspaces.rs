//! Write hooks for Workspace objects.
//!
//! Creating a Workspace creates its logical cluster (an isolated API) in the same transaction, together with the key
//! that resolves its path, its LogicalCluster object, the creator's role binding and the default APIBindings. A
//! Workspace in `root` is also a user account. A Workspace with `spec.mount` has no logical cluster.

mod accounts;
mod creation;
mod logical_clusters;
mod mounts;
mod status;
mod tenants;
mod types;
mod upgrade;

pub(super) use logical_clusters::LogicalClusters;
pub(super) use mounts::MountTargets;
pub(crate) use tenants::{check_tenant_write, protect_cluster_metadata, skips_admission};
pub(super) use types::WorkspaceTypes;

use crate::registry::{Strategy, Transaction, WriteContext};
use crate::request::ROOT_CLUSTER;
use crate::storage::kinds::INTERNAL_GROUP_SUFFIX;
use crate::storage::tenancy::Key;
use crate::storage::workspaces::WorkspaceInfo;
use crate::storage::{Part, Storage, meta};
use api::account::{nested_workspace_name, owning_account};
use api::kcp::tenancy::{TypeReference, UNIVERSAL_TYPE};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde::Deserialize as _;
use serde_json::{Value, json};

/// The group and the resource of Workspaces, and of WorkspaceTypes.
const WORKSPACES: (&str, &str) = (api::TENANCY_GROUP, "workspaces");
const WORKSPACE_TYPES: (&str, &str) = (api::TENANCY_GROUP, "workspacetypes");

#[derive(Debug)]
pub(super) struct Workspaces;

#[async_trait]
impl Strategy for Workspaces {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_resource(resource, WORKSPACES)
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        accounts::check_annotations(context, None, object)?;
        creation::admit(context, object).await
    }

    fn preserve_fields(&self, _part: Part, old: &Value, new: &mut Value) {
        // The server has completed the type's path. Validation rejects any other change of the type or the mount.
        let (requested, stored) = (type_of(new), type_of(old));
        let same_path = requested.path.is_empty() || requested.path == stored.path;
        let keeps_type = requested == TypeReference::default() || requested.name == stored.name && same_path;
        let spec = meta::object_mut(new, "spec");
        let keeps_mount = !spec.contains_key("mount");
        for (field, is_kept) in [("cluster", true), ("URL", true), ("type", keeps_type), ("mount", keeps_mount)] {
            if is_kept {
                meta::set(spec, field, old["spec"].get(field).cloned());
            }
        }
        new["status"] = old["status"].clone();
        // `kubectl replace` omits the finalizer. Without it, a deletion would orphan the workspace's contents.
        if !meta::is_deleting(old) && logical_cluster(old).is_some() {
            meta::add_finalizer(new, api::WORKSPACE_FINALIZER);
        }
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        accounts::check_annotations(context, Some(old), new)?;
        tenants::keep_finalizer(context, old, new, api::WORKSPACE_FINALIZER);
        Ok(())
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        let storage = transaction.registry.storage();
        let parent = workspace_info(storage, &transaction.target.record.name).await?;
        let path = format!("{}:{}", parent.path, transaction.target.name);
        if old.is_none() {
            creation::commit(transaction, new).await?;
        }
        meta::set(meta::object_mut(new, "spec"), "URL", storage.workspace_url(&path).map(Value::from));
        if logical_cluster(new).is_none() {
            return mounts::set_status(transaction, old.is_none(), new).await;
        }
        // An account from an earlier release has no type.
        meta::object_mut(new, "spec").entry("type").or_insert(json!({"name": UNIVERSAL_TYPE, "path": ROOT_CLUSTER}));
        status::update(new);
        logical_clusters::follow_workspace(transaction, &path, new).await
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let (parent, name) = (transaction.target.record.name.as_str(), transaction.target.name);
        if let (Some(old), None) = (old, new) {
            transaction.txn.ops.push(Key::child(parent, name).delete());
            if let Some(account) = owning_account(parent) {
                let workspace = &nested_workspace_name(account, meta::field(old, "uid"));
                transaction.txn.ops.push(Key::Member { account, workspace }.delete());
            }
            mounts::release(transaction, old);
        }
        match new.or(old).and_then(logical_cluster) {
            Some(account) if parent == ROOT_CLUSTER => {
                if new.is_none() {
                    crate::registry::monthly_usage::end_storage(transaction, account).await?;
                }
                accounts::write_records(transaction, account, old, new)
            }
            _ => Ok(()),
        }
    }
}

/// Whether `resource` is one of the server's kcp kinds, and not a CRD with the same name.
fn is_resource(resource: &GroupResource, (group, plural): (&str, &str)) -> bool {
    resource.resource == plural && resource.group.strip_suffix(INTERNAL_GROUP_SUFFIX) == Some(group)
}

/// The logical cluster of a Workspace. A mount has none.
fn logical_cluster(workspace: &Value) -> Option<&str> {
    workspace["spec"]["cluster"].as_str()
}

fn type_of(workspace: &Value) -> TypeReference {
    TypeReference::deserialize(&workspace["spec"]["type"]).unwrap_or_default()
}

async fn workspace_info(storage: &Storage, workspace: &str) -> Result<WorkspaceInfo, ApiError> {
    let upgrading = || ApiError::unavailable("the workspace is being upgraded or deleted; try again");
    storage.workspace_info(workspace).await?.ok_or_else(upgrading)
}
