//! Limits what *tenants* can do in a workspace below `root`. A tenant is any user other than the server's operator.
//!
//! A tenant can be an administrator of a workspace. The server's controllers trust some of its objects, such as
//! NodeClaims and the status of Clusters, so RBAC alone cannot protect those.

use crate::registry::WriteContext;
use crate::request::{ROOT_CLUSTER, origin};
use crate::storage::{Kind, LogicalClusterRecord, meta};
use api::account::{is_account_id, is_workspace};
use api::kcp::tenancy::CORE_GROUP;
use api::sleep::{SLEEP_ANNOTATION, WAKE_ANNOTATION};
use apimachinery::auth::UserInfo;
use apimachinery::definition::{Audience, GroupResource};
use apimachinery::status::ApiError;
use serde_json::Value;

/// The built-in resources that tenants can write. As in kcp, these exclude everything that runs or exposes workloads.
const CORE_RESOURCES: [&str; 7] =
    ["configmaps", "events", "limitranges", "namespaces", "resourcequotas", "secrets", "serviceaccounts"];
const GROUPS: [&str; 6] = [
    ADMISSION_GROUP,
    "apiextensions.k8s.io",
    "certificates.k8s.io",
    "coordination.k8s.io",
    "events.k8s.io",
    "rbac.authorization.k8s.io",
];
/// The resources of the server's own group that tenants can write, apart from their subresources.
const OWN_RESOURCES: [&str; 8] = [
    "atprotorecords",
    "atprotorecordwatches",
    "clusters",
    "computecontracts",
    "ephemeralinfras",
    "eventsources",
    "infracollections",
    "infras",
];
/// The prefix of the resources whose validation refuses every object, with a message that names the alternative.
const UNSUPPORTED_PREFIX: &str = "unsupported";
const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";

fn is_tenant(user: &UserInfo, record: &LogicalClusterRecord) -> bool {
    record.name != ROOT_CLUSTER && is_workspace(&record.name) && !origin::is_operator(user, &record.name)
}

/// Refuses a write verb that is not available to the user in this logical cluster, whatever its RBAC rules allow.
pub(crate) fn check_tenant_write(
    user: &UserInfo,
    record: &LogicalClusterRecord,
    kind: &Kind,
    verb: &str,
    subresource: Option<&str>,
) -> Result<(), ApiError> {
    let GroupResource { group, resource } = kind.resource();
    let is_management = kind.audience == Audience::Workspaces;
    if is_management && group == CORE_GROUP && !matches!(verb, "update" | "patch") {
        return Err(ApiError::method_not_supported(group, resource, verb));
    }
    if !is_tenant(user, record) {
        return Ok(());
    }
    let is_own = group == api::GROUP && OWN_RESOURCES.contains(&&**resource);
    let is_writable = (is_own || resource.starts_with(UNSUPPORTED_PREFIX)) && subresource.is_none();
    let is_workload = kind.is_built_in()
        && if group.is_empty() { !CORE_RESOURCES.contains(&&**resource) } else { !GROUPS.contains(&&**group) };
    let reason = if is_management && !is_writable && !group.ends_with(".kcp.io") {
        "only the server's operator can change this resource"
    } else if is_workload {
        "a workspace runs no workloads; create a Cluster in it, and use that"
    } else if group == ADMISSION_GROUP && is_account_id(&record.name) {
        "only the server's operator can configure admission in an account's top workspace; use a nested workspace"
    } else {
        return Ok(());
    };
    Err(ApiError::forbidden(group, resource, "", reason))
}

/// Whether a write bypasses the webhooks and policies of its logical cluster. Those of a nested workspace belong to a
/// tenant, and must not alter or block the management of the account's Clusters and Workspaces.
pub(crate) fn skips_admission(user: &UserInfo, record: &LogicalClusterRecord, kind: &Kind) -> bool {
    kind.audience == Audience::Workspaces
        && record.name != ROOT_CLUSTER
        && !is_account_id(&record.name)
        && origin::is_operator(user, &record.name)
}

/// Restores a finalizer of the server that a tenant's update omits. Without it, data would outlive its object and
/// escape the account's limits.
pub(super) fn keep_finalizer(context: &mut WriteContext<'_>, old: &Value, new: &mut Value, finalizer: &str) {
    let has_finalizer = |object: &Value| meta::finalizers(object).iter().any(|name| name == finalizer);
    if is_tenant(context.user, context.record) && has_finalizer(old) && !has_finalizer(new) {
        meta::add_finalizer(new, finalizer);
        context.warnings.push(format!("the finalizer {finalizer} is kept, because only the server can remove it"));
    }
}

/// Protects the finalizer of a Cluster, and the annotations with which the operator grants privileges to it. `old` is
/// null for a new Cluster.
pub(crate) fn protect_cluster_metadata(
    context: &mut WriteContext<'_>,
    old: &Value,
    new: &mut Value,
) -> Result<(), ApiError> {
    keep_finalizer(context, old, new, api::CLUSTER_FINALIZER);
    let (before, after) = (&old["metadata"]["annotations"], &new["metadata"]["annotations"]);
    let mut keys = [before, after].into_iter().filter_map(Value::as_object).flat_map(|annotations| annotations.keys());
    let is_reserved = |key: &str| key.starts_with(api::GROUP) && ![SLEEP_ANNOTATION, WAKE_ANNOTATION].contains(&key);
    let changed = keys.find(|key| is_reserved(key) && before[key] != after[key]);
    match changed.filter(|_| is_tenant(context.user, context.record)) {
        Some(key) => {
            Err(context.forbidden(new, &format!("only the server's operator can change the annotation {key}")))
        }
        None => Ok(()),
    }
}
