//! Validates an object against the rules and the schema of its kind.

use super::ExpressionCheck;
use super::strategies::pods;
use super::{Registry, Strategy};
use crate::storage::defaulting::to_storage_kind;
use crate::storage::kinds::{StorageVersion, is_core};
use crate::storage::{Kind, LogicalClusterRecord, meta};
use apimachinery::auth::{GROUP_NODES, UserInfo};
use apimachinery::builtin::{validate_container_restarts, validate_status, validates_finalizers};
use apimachinery::definition::Edit;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use apimachinery::table::JsonPath;
use apimachinery::validation::{validate_new_finalizers, validate_object_meta};
use serde_json::Value;
use std::sync::Arc;

/// Validates an object that is about to be stored. Fails with 422 and all field errors.
pub(super) async fn validate(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let checks: Vec<_> = registry.strategies(kind).filter_map(Strategy::expression_check).collect();
    // Compiling expressions is CPU-heavy, so it runs on the executor.
    if !checks.is_empty()
        && let Some(shared_kind) = registry.definitions().find_including_workspace_kinds(
            &kind.gvk.group,
            &kind.gvk.version,
            &kind.names.plural,
        )
    {
        let (shared_kind, object, old) = (Arc::clone(shared_kind), new.clone(), old.cloned());
        let input_bytes = object.to_string().len();
        let check = move || violations(&shared_kind, &checks, &object, old.as_ref());
        return reject_if_invalid(
            kind,
            new,
            &registry.storage().executor().run(&cluster_record.name, input_bytes, check).await?,
        );
    }
    reject_if_invalid(kind, new, &violations(kind, &checks, new, old))
}

/// Validates a write through an [`Edit`]: a subresource that changes only certain fields, such as a Pod's `resize`.
/// Ignores errors that the old object already had.
pub(super) fn validate_edit(kind: &Kind, edit: &Edit, new: &Value, old: &Value) -> Result<(), ApiError> {
    let mut errors = (edit.validate)(new, old);
    let old_errors = violations(kind, &[], old, None);
    errors.extend(violations(kind, &[], new, None).into_iter().filter(|error| !old_errors.contains(error)));
    reject_if_invalid(kind, new, &errors)
}

/// Rejects a Pod status that revives a container against its restart policy. Nodes are exempt, because they report what
/// happened: a container also runs again after a reboot, a failed probe or a resize.
pub(super) fn validate_restarts(kind: &Kind, user: &UserInfo, new: &Value, old: &Value) -> Result<(), ApiError> {
    if !is_core(kind.resource(), "pods") || user.in_group(GROUP_NODES) {
        return Ok(());
    }
    reject_if_invalid(kind, new, &validate_container_restarts(new, old))
}

/// Fails with 422 Invalid unless `errors` is empty.
pub(super) fn reject_if_invalid(kind: &Kind, object: &Value, errors: &[FieldError]) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.gvk.group, &kind.gvk.kind, meta::field(object, "name"), errors))
}

/// Collects the errors from the metadata, the kind's validation functions and its schema. An object that is stored in
/// another group or version is also validated in that form.
fn violations(kind: &Kind, expression_checks: &[ExpressionCheck], new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = validate_object_meta(&new["metadata"], kind.is_namespaced(), kind.name_rule());
    if kind.is_built_in() && validates_finalizers(kind.resource()) {
        errors.extend(validate_new_finalizers(&new["metadata"], old.map(|old| &old["metadata"])));
    }
    if let Some(validate) = kind.rules.validate
        && !old.is_some_and(|old| pods::is_built_in_validation(validate) && pods::keeps_valid_spec(new, old))
    {
        errors.extend(apimachinery::definition::new_violations(validate, new, old));
    }
    if kind.is_built_in() {
        errors.extend(validate_status(&kind.gvk, new, old));
    }
    errors.extend(check_replicas(kind, new, old));
    let mut additional_errors = kind.validate_schema(new, old);
    if errors.is_empty() && additional_errors.is_empty() {
        additional_errors = kind.schema_rules().map(|rules| rules.check(new, old)).unwrap_or_default();
        additional_errors.extend(expression_checks.iter().flat_map(|check| check(new, old)));
    }
    // For each field, prefer the error from the validation function, whose message matches Kubernetes.
    additional_errors.retain(|error| !errors.iter().any(|existing| existing.field == error.field));
    errors.extend(additional_errors);
    if let StorageVersion::Other { kind, conversion } = kind.storage_version() {
        let mut additional_errors = violations(
            kind,
            &[],
            &to_storage_kind(conversion, new),
            old.map(|old| to_storage_kind(conversion, old)).as_ref(),
        );
        additional_errors.retain(|error| !errors.iter().any(|existing| existing.field == error.field));
        errors.extend(additional_errors);
    }
    errors
}

/// Validates the replica counts of a custom resource with a scale subresource, which autoscalers rely on.
fn check_replicas(kind: &Kind, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let scale = kind.subresources.scale.as_ref().filter(|_| !kind.is_built_in());
    let paths = scale.into_iter().flat_map(|scale| [&scale.spec_replicas, &scale.status_replicas]);
    let check_path = |path: &String| {
        let json_path = JsonPath::parse(path).ok()?;
        let value = json_path.first(new).filter(|value| old.and_then(|old| json_path.first(old)) != Some(*value))?;
        let detail = match value.as_i64()? {
            ..0 => "should be a non-negative integer".to_owned(),
            number if number > i32::MAX.into() => format!("should be less than or equal to {}", i32::MAX),
            _ => return None,
        };
        Some(FieldError { kind: FieldErrorKind::Invalid, field: path.clone(), value: Some(value.clone()), detail })
    };
    paths.filter_map(check_path).collect()
}
