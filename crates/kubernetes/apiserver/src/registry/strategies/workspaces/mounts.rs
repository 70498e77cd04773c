//! Keeps the phase of a Workspace that mounts an object consistent with that object, without a controller.
//!
//! A key per mounted object names its Workspace. A write that makes the object ready or not ready reads this key, and
//! updates the Workspace in the same transaction.

use super::{WORKSPACES, status};
use crate::registry::{Strategy, Transaction};
use crate::storage::tenancy::{Key, decode};
use crate::storage::workspaces::{is_mount_ready, may_be_mounted, mount_reference, stored_object};
use crate::storage::{LogicalClusterKind, Target, keys, meta};
use api::kcp::tenancy::{MountReference, phase};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;
use store::Op;

/// Write hooks for all kinds whose objects can be mounted.
#[derive(Debug)]
pub(in crate::registry::strategies) struct MountTargets;

#[async_trait]
impl Strategy for MountTargets {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        may_be_mounted(resource)
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        let (Target { record, kind, namespace, name }, is_ready) =
            (transaction.target, new.is_some_and(is_mount_ready));
        if record.kind != LogicalClusterKind::Workspace || is_ready == old.is_some_and(is_mount_ready) {
            return Ok(());
        }
        let target = &target_id(&kind.gvk.group, &kind.gvk.kind, namespace, name);
        let Some(entry) = transaction.read_key(Key::Mount { workspace: &record.name, target }.bytes()).await? else {
            return Ok(());
        };
        let workspaces = transaction.registry.storage().workspace_kind(WORKSPACES.0, WORKSPACES.1)?;
        let key = keys::object(workspaces.storage_resource(), &record.name, None, &decode::<String>(&entry)?);
        if let Some(object) = stored_object(transaction.read_key(key.clone()).await?)? {
            let mut workspace = object.parse()?;
            status::update_mount(&mut workspace, is_ready);
            transaction.txn.ops.push(Op::Put { key, value: workspaces.encode(&workspace).bytes() });
        }
        Ok(())
    }
}

/// Records that a new Workspace mounts its object. Fails if another Workspace does.
pub(super) async fn claim(transaction: &mut Transaction<'_>, workspace: &Value) -> Result<(), ApiError> {
    let Some(reference) = mount_reference(workspace) else { return Ok(()) };
    let (target, name) = (&reference_id(&reference), transaction.target.name);
    let key = Key::Mount { workspace: &transaction.target.record.name, target };
    if let Some(entry) = transaction.read_key(key.bytes()).await? {
        let other: String = decode(&entry)?;
        return Err(transaction.target.conflict(&format!("the Workspace {other:?} already mounts this object")));
    }
    transaction.txn.ops.push(key.put(&name)?);
    Ok(())
}

/// Deletes the record of a Workspace that is removed.
pub(super) fn release(transaction: &mut Transaction<'_>, workspace: &Value) {
    if let Some(reference) = mount_reference(workspace) {
        let key = Key::Mount { workspace: &transaction.target.record.name, target: &reference_id(&reference) };
        transaction.txn.ops.push(key.delete());
    }
}

/// Sets the status of a mounting Workspace that `transaction` writes.
pub(super) async fn set_status(
    transaction: &mut Transaction<'_>,
    is_new: bool,
    workspace: &mut Value,
) -> Result<(), ApiError> {
    let mut is_ready = meta::string_field(&workspace["status"], "phase") == phase::READY;
    let (storage, record) = (transaction.registry.storage(), transaction.target.record);
    if let Some(reference) = mount_reference(workspace).filter(|_| is_new)
        && let Ok(kind) = storage.mount_kind(record, &reference).await?
    {
        let target = Target { record, kind: &kind, namespace: reference.namespace.as_deref(), name: &reference.name };
        let state = storage.read_state(&target).await?;
        transaction.txn.conditions.push((target.key(), state.condition));
        is_ready = state.value.as_ref().is_some_and(is_mount_ready);
    }
    status::update_mount(workspace, is_ready);
    Ok(())
}

fn reference_id(reference: &MountReference) -> String {
    let group = reference.api_version.split('/').next().unwrap_or_default();
    target_id(group, &reference.kind, reference.namespace.as_deref(), &reference.name)
}

fn target_id(group: &str, kind: &str, namespace: Option<&str>, name: &str) -> String {
    format!("{group}/{kind}/{}", keys::relative(namespace, name))
}
