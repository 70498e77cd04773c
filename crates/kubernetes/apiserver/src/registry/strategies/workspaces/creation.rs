//! Admits a new Workspace, and adds its logical cluster and initial objects to the creating transaction.

use super::types::{self, DefaultBinding, TypeSet};
use super::{accounts, mounts, type_of, workspace_info};
use crate::auth::authorization::RBAC_GROUP;
use crate::registry::accounts::check_open;
use crate::registry::{Transaction, WriteContext};
use crate::request::{ROOT_CLUSTER, origin};
use crate::storage::tenancy::Key;
use crate::storage::workspaces::{CLUSTERS_SEGMENT, mount_reference};
use crate::storage::{LogicalClusterKind, keys, meta};
use api::account::{nested_workspace_name, new_account_id, owning_account};
use api::kcp::tenancy::{MAX_DEPTH, TypeReference};
use apimachinery::auth::{GROUP_MASTERS, USER_ANONYMOUS};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use store::{Op, Txn};

/// The ClusterRoleBinding that makes the creator an administrator of the new workspace.
const ADMIN_BINDING: &str = "workspace-admin";

/// The initial contents of a workspace, which [`admit`] passes to [`commit`].
#[derive(Clone, Default)]
struct Contents {
    /// The user to bind to `cluster-admin`.
    administrator: Option<String>,
    initializers: Vec<String>,
    bindings: Vec<DefaultBinding>,
}

/// Checks the workspace's place in the tree and the user's right to its type, and applies that type.
pub(super) async fn admit(context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
    let storage = context.registry.storage();
    let parent = workspace_info(storage, &context.record.name).await?;
    if parent.path.split(':').count() > MAX_DEPTH {
        return Err(context.forbidden(object, &format!("workspaces can be nested at most {MAX_DEPTH} levels deep")));
    }
    if parent.path != ROOT_CLUSTER && meta::field(object, "name") == CLUSTERS_SEGMENT {
        return Err(context.forbidden(object, "this name is reserved for the paths of Clusters; choose another"));
    }
    let requested = type_of(object);
    let spec = meta::object_mut(object, "spec");
    spec.remove("type");
    for field in ["cluster", "URL"] {
        if spec.remove(field).is_some_and(|value| value != "") {
            context.warnings.push(format!("spec.{field} is ignored, because the server sets it"));
        }
    }
    let parent_types = TypeSet::load(storage, &parent.type_, &parent.path, None).await?;
    let parent_types = parent_types.map_err(|missing| {
        context.forbidden(object, &format!("the parent workspace needs the missing type {missing}"))
    })?;
    if let Some(reference) = mount_reference(object) {
        types::check_placement(&parent_types, None).map_err(|reason| context.forbidden(object, &reason))?;
        let kind = storage.mount_kind(context.record, &reference).await?;
        return kind.map(drop).map_err(|reason| context.forbidden(object, &format!("spec.mount.ref: {reason}")));
    }

    let (reference, search_from) =
        if requested == TypeReference::default() { parent_types.default_child() } else { (requested, &*parent.path) };
    let own_types = TypeSet::load(storage, &reference, search_from, Some(context)).await?.map_err(|missing| {
        let reason = format!("the workspace type {missing} does not exist, or the user lacks the verb \"use\" on it");
        context.forbidden(object, &reason)
    })?;
    types::check_placement(&parent_types, Some(&own_types)).map_err(|reason| context.forbidden(object, &reason))?;
    let bindings = own_types.bindings().map_err(|reason| context.forbidden(object, &reason))?;
    meta::object_mut(object, "spec").insert("type".into(), json!(own_types.reference()));
    for (key, value) in own_types.labels() {
        meta::object_mut(&mut object["metadata"], "labels").entry(key.as_str()).or_insert(value.as_str().into());
    }
    let administrator = administrator(context);
    context.extensions.insert(Contents { administrator, initializers: own_types.initializers(), bindings });
    Ok(())
}

/// The name under which the creator needs a role binding in the new workspace.
fn administrator(context: &mut WriteContext<'_>) -> Option<String> {
    let user = context.user;
    if origin::is_service_account(user) {
        let warning = "a ServiceAccount has no rights in the new workspace; use its kubeconfig subresource";
        context.warnings.push(warning.to_owned());
        return None;
    }
    (!user.in_group(GROUP_MASTERS) && user.name != USER_ANONYMOUS).then(|| user.name.clone())
}

/// Adds the keys of a new Workspace, and its logical cluster unless it is a mount.
pub(super) async fn commit(transaction: &mut Transaction<'_>, object: &mut Value) -> Result<(), ApiError> {
    let (parent, name) = (transaction.target.record.name.as_str(), transaction.target.name);
    let cluster = match owning_account(parent) {
        Some(account) => {
            check_open(transaction).await?;
            let workspace = nested_workspace_name(account, meta::field(object, "uid"));
            // The account's meter enforces the limit on these keys when the transaction is committed.
            transaction.txn.ops.push(Key::Member { account, workspace: &workspace }.put(&())?);
            workspace
        }
        None => new_account_id(meta::field(object, "uid")),
    };
    if mount_reference(object).is_some() {
        transaction.txn.ops.push(Key::child(parent, name).put(&"")?);
        return mounts::claim(transaction, object).await;
    }
    // If the name was ever used, the transaction conflicts and the registry retries with a new UID.
    transaction.create_logical_cluster(&cluster, LogicalClusterKind::Workspace)?;
    transaction.txn.ops.push(Key::child(parent, name).put(&cluster)?);
    meta::add_finalizer(object, api::WORKSPACE_FINALIZER);
    if parent == ROOT_CLUSTER {
        accounts::restore_denial(transaction, object).await?;
    }
    let Contents { administrator, initializers, bindings } = transaction.extensions.get().cloned().unwrap_or_default();
    if !initializers.is_empty() {
        meta::object_mut(object, "status").insert("initializers".into(), initializers.into());
    }
    if let Some(user) = administrator {
        bind_administrator(transaction, &cluster, &user)?;
    }
    bind_exports(transaction, &cluster, &bindings).await?;
    meta::object_mut(object, "spec").insert("cluster".into(), cluster.into());
    Ok(())
}

async fn bind_exports(
    transaction: &mut Transaction<'_>,
    cluster: &str,
    bindings: &[DefaultBinding],
) -> Result<(), ApiError> {
    if bindings.is_empty() {
        return Ok(());
    }
    let registry = transaction.registry;
    for binding in bindings.iter().filter(|binding| !binding.is_authorized) {
        registry.bindable_export(cluster, None, &binding.export).await?;
    }
    let exports: Vec<_> = bindings.iter().map(|binding| binding.export.clone()).collect();
    let Txn { conditions, ops } = registry.default_bindings(cluster, &exports).await?;
    transaction.txn.conditions.extend(conditions);
    transaction.txn.ops.extend(ops);
    Ok(())
}

fn bind_administrator(transaction: &mut Transaction<'_>, cluster: &str, user: &str) -> Result<(), ApiError> {
    let resource = GroupResource { group: RBAC_GROUP.into(), resource: "clusterrolebindings".into() };
    let kind = transaction.registry.definitions().resource(&resource).ok_or_else(ApiError::no_such_path)?;
    let binding = json!({
        "apiVersion": kind.gvk.api_version(),
        "kind": kind.gvk.kind,
        "metadata": {"name": ADMIN_BINDING, "uid": meta::new_uid(), "creationTimestamp": meta::rfc3339(meta::now())},
        "roleRef": {"apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": RBAC_GROUP, "kind": "User", "name": user}],
    });
    let key = keys::object(kind.storage_resource(), cluster, None, ADMIN_BINDING);
    transaction.txn.ops.push(Op::Put { key, value: kind.encode(&binding).bytes() });
    Ok(())
}
