//! The `binding` and `eviction` subresources of Pods. Both return the warnings of admission.

use crate::admission::{Operation, RequestScope, Reviewer};
use crate::auth::author::Author;
use crate::registry::Registry;
use crate::registry::delete::DeleteOptions;
use crate::registry::field_manager::FieldTracking;
use crate::request::GROUP_CONTROLLERS;
use crate::storage::{Target, meta};
use api::sleep::UNBIND_ANNOTATION;
use apimachinery::builtin::policy;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::{Value, json};

/// Assigns a Pod to a node.
pub(crate) async fn bind(
    registry: &Registry,
    scope: &RequestScope<'_>,
    target: &Target<'_>,
    mut binding: Value,
    dry_run: bool,
) -> Result<Vec<String>, ApiError> {
    check_type(&mut binding, "v1", "Binding")?;
    if !matches!(meta::field(&binding, "name"), name if name.is_empty() || name == target.name) {
        return Err(ApiError::bad_request("name in URL does not match name in Binding object"));
    }
    let node = meta::string_field(&binding["target"], "name").to_owned();
    let kind = meta::string_field(&binding["target"], "kind");
    if node.is_empty() || !matches!(kind, "" | "Node") {
        return Err(ApiError::bad_request("target.name and target.kind must name a Node"));
    }
    if scope.user.in_group(GROUP_CONTROLLERS) && binding["metadata"]["annotations"][UNBIND_ANNOTATION] == "true" {
        unbind(registry, target, meta::field(&binding, "resourceVersion"), dry_run).await?;
        return Ok(Vec::new());
    }
    let reviewer = registry.reviewer(scope, Operation::Create, target.name).await?;
    let (binding, warnings) = admit_action(reviewer.as_ref(), binding).await?;
    let uid = meta::field(&binding, "uid");
    let annotations = binding["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    let conflict = |message: String| ApiError::conflict("", "pods/binding", target.name, &message);
    registry
        .modify(target, dry_run, &FieldTracking::Internal, |pod, _| {
            target.check_uid(uid, pod)?;
            if meta::is_deleting(pod) {
                return Err(conflict(format!("pod {} is being deleted, cannot be assigned to a host", target.name)));
            }
            let assigned_node = meta::string_field(&pod["spec"], "nodeName");
            if !assigned_node.is_empty() {
                return Err(conflict(format!("pod {} is already assigned to node {assigned_node:?}", target.name)));
            }
            if pod["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
                return Err(conflict(format!("pod {} has non-empty .spec.schedulingGates", target.name)));
            }
            meta::object_mut(pod, "spec").insert("nodeName".into(), node.as_str().into());
            if !annotations.is_empty() {
                let metadata = &mut pod["metadata"];
                meta::object_mut(metadata, "annotations").extend(annotations.clone());
            }
            set_condition(pod, json!({"type": "PodScheduled"}));
            Ok(())
        })
        .await?;
    Ok(warnings)
}

/// Returns a Pod that has never run to the scheduler, before a sleep releases its node. The cluster's webhooks have
/// stopped by then. The statuses of the containers remain, because they explain why the Pod cannot start.
async fn unbind(registry: &Registry, target: &Target<'_>, version: &str, dry_run: bool) -> Result<(), ApiError> {
    registry
        .modify(target, dry_run, &FieldTracking::Internal, |pod, _| {
            if meta::field(pod, "resourceVersion") != version {
                return Err(target.stale_version_error());
            }
            meta::object_mut(pod, "spec").remove("nodeName");
            let status = meta::object_mut(pod, "status");
            for field in ["hostIP", "hostIPs", "podIP", "podIPs", "startTime"] {
                status.remove(field);
            }
            let condition = json!({
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
                "message": "the cluster is asleep", "lastTransitionTime": meta::rfc3339(meta::now()),
            });
            if let Some(conditions) = status.entry("conditions").or_insert_with(|| json!([])).as_array_mut() {
                conditions::set_last(conditions, condition);
            }
            Ok(())
        })
        .await?;
    Ok(())
}

/// Deletes a Pod if its PodDisruptionBudget allows it.
pub(crate) async fn evict(
    registry: &Registry,
    scope: &RequestScope<'_>,
    target: &Target<'_>,
    mut eviction: Value,
) -> Result<Vec<String>, ApiError> {
    if meta::string_field(&eviction, "apiVersion") == "policy/v1beta1" {
        // Older clients send v1beta1, which has the same fields.
        eviction["apiVersion"] = "policy/v1".into();
    }
    check_type(&mut eviction, "policy/v1", "Eviction")?;
    let name = meta::field(&eviction, "name");
    if !name.is_empty() && name != target.name {
        return Err(ApiError::bad_request("name in URL does not match name in Eviction object"));
    }
    let reviewer = registry.reviewer(scope, Operation::Create, target.name).await?;
    let (eviction, warnings) = admit_action(reviewer.as_ref(), eviction).await?;
    let options = DeleteOptions::from_eviction(scope, &eviction)?;
    let pod = registry.storage().read_state(target).await?.value.ok_or_else(|| target.not_found())?;
    charge_disruption_budget(registry, target, &pod, options.is_dry_run()).await?;
    if !meta::is_deleting(&pod) {
        // Record why the Pod is terminating.
        let condition = json!({
            "type": "DisruptionTarget", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
        });
        registry
            .modify(target, options.is_dry_run(), &FieldTracking::Internal, |pod, _| {
                set_condition(pod, condition.clone());
                Ok(())
            })
            .await?;
    }
    // As in kube-apiserver, admission sees the eviction but not the resulting delete.
    registry.delete_object(target, &options, None, Author::of(scope.user, &target.record.name)).await?;
    Ok(warnings)
}

/// Charges the eviction to the PodDisruptionBudget that selects the Pod, if there is one.
async fn charge_disruption_budget(
    registry: &Registry,
    target: &Target<'_>,
    pod: &Value,
    dry_run: bool,
) -> Result<(), ApiError> {
    let resource = GroupResource { group: "policy".into(), resource: "poddisruptionbudgets".into() };
    let Some(kind) = registry.definitions().resource(&resource) else { return Ok(()) };
    let budgets = registry.storage().list_values(kind, target.record, target.namespace).await?;
    let Some(budget) = policy::budget_of(pod, &budgets)? else { return Ok(()) };
    let budget_target = Target { kind, name: meta::field(budget, "name"), ..*target };
    let now = meta::rfc3339(meta::now());
    let charged = registry.modify(&budget_target, dry_run, &FieldTracking::Internal, |budget, _| {
        policy::charge_eviction(budget, target.name, &now)
    });
    match charged.await {
        // The budget was deleted concurrently.
        Err(error) if error.reason == "NotFound" => Ok(()),
        charged => charged.map(|_| ()),
    }
}

/// Runs admission on a Binding or an Eviction. Returns the mutated object and warnings.
async fn admit_action(reviewer: Option<&Reviewer<'_>>, mut action: Value) -> Result<(Value, Vec<String>), ApiError> {
    let Some(reviewer) = reviewer else { return Ok((action, Vec::new())) };
    let mut warnings = reviewer.mutate_with_reinvocation(None, &mut action).await?;
    warnings.extend(reviewer.validate(None, Some(&action)).await?);
    Ok((action, warnings))
}

/// Checks the body's `apiVersion` and `kind`, and fills them in if they are missing.
fn check_type(object: &mut Value, api_version: &str, kind: &str) -> Result<(), ApiError> {
    let (body_version, body_kind) = (meta::string_field(object, "apiVersion"), meta::string_field(object, "kind"));
    let is_absent_or = |actual: &str, expected: &str| actual.is_empty() || actual == expected;
    if object.is_object() && is_absent_or(body_version, api_version) && is_absent_or(body_kind, kind) {
        object["apiVersion"] = api_version.into();
        object["kind"] = kind.into();
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "{body_kind} in version {body_version:?} cannot be handled as a {kind} in version {api_version:?}"
    )))
}

/// Sets a Pod condition to `True`, with the current time as its transition time.
fn set_condition(pod: &mut Value, mut condition: Value) {
    condition["status"] = "True".into();
    condition["lastTransitionTime"] = meta::rfc3339(meta::now()).into();
    let status = meta::object_mut(pod, "status");
    let conditions = status.entry("conditions").or_insert_with(|| json!([]));
    if let Some(conditions) = conditions.as_array_mut() {
        conditions::set_last(conditions, condition);
    }
}
