//! Namespaces: Pod Security labels, `spec.finalizers`, and the system namespaces that cannot be deleted.

use crate::admission::{Operation, RequestScope};
use crate::registry::field_manager::FieldTracking;
use crate::registry::input::Input;
use crate::registry::update::check_names;
use crate::registry::{Registry, Strategy, WriteContext, WriteResult};
use crate::storage::base::PROTECTED_NAMESPACES;
use crate::storage::kinds::{core, is_core};
use crate::storage::{Kind, Part, Target, meta};
use apimachinery::builtin::admission::security;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Namespaces;

#[async_trait]
impl Strategy for Namespaces {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "namespaces")
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        check_labels(context.kind, object, None)
    }

    fn preserve_fields(&self, part: Part, old: &Value, new: &mut Value) {
        // Clients change `spec.finalizers` only through the `finalize` subresource, which writes with `Part::Internal`.
        if part != Part::Internal {
            meta::set(meta::object_mut(new, "spec"), "finalizers", old["spec"].get("finalizers").cloned());
        }
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if context.part == Part::Status {
            return Ok(());
        }
        check_labels(context.kind, new, Some(old))?;
        if security::tightens(new, old) {
            // Warn about existing Pods that violate the stricter level.
            let name = meta::field(new, "name");
            let mut pods = context.reader().list_in(context.record, &core("pods"), Some(name)).await?;
            let pod_count = pods.len();
            pods.truncate(security::MAX_PODS);
            context.warnings.extend(security::check_existing_pods(new, &pods, pod_count));
        }
        Ok(())
    }

    fn validate_delete(&self, target: &Target<'_>, _object: &Value) -> Result<(), ApiError> {
        if PROTECTED_NAMESPACES.contains(&target.name) {
            return Err(ApiError::forbidden("", "namespaces", target.name, "this namespace may not be deleted"));
        }
        Ok(())
    }

    fn mark_terminating(&self, object: &mut Value) {
        meta::object_mut(object, "status").insert("phase".into(), "Terminating".into());
    }

    fn blocks_removal(&self, object: &Value) -> bool {
        object["spec"]["finalizers"].as_array().is_some_and(|finalizers| !finalizers.is_empty())
    }
}

/// The `finalize` subresource, which replaces `spec.finalizers`.
pub(crate) async fn finalize(
    registry: &Registry,
    scope: &RequestScope<'_>,
    target: &Target<'_>,
    input: Input,
    dry_run: bool,
) -> Result<WriteResult, ApiError> {
    check_names(target, &input.object)?;
    let resource_version = meta::field(&input.object, "resourceVersion");
    let mut warnings = input.warnings;
    if let Some(reviewer) = registry.reviewer(scope, Operation::Update, target.name).await? {
        let old = registry.storage().read_state(target).await?.value.ok_or_else(|| target.not_found())?;
        warnings.extend(reviewer.validate(Some(&old), Some(&input.object)).await?);
    }
    let finalizers = input.object["spec"].get("finalizers").cloned();
    let updated = registry
        .modify(target, dry_run, &FieldTracking::Internal, |namespace, revision| {
            target.check_uid(meta::field(&input.object, "uid"), namespace)?;
            target.check_revision(resource_version, revision)?;
            meta::set(meta::object_mut(namespace, "spec"), "finalizers", finalizers.clone());
            Ok(())
        })
        .await?;
    Ok(WriteResult { warnings, ..WriteResult::updated(updated) })
}

/// Rejects invalid Pod Security labels, unless the Namespace already had the same errors.
fn check_labels(kind: &Kind, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let (_, errors) = security::Policy::of(new);
    if errors.is_empty() || old.is_some_and(|old| security::Policy::of(old).1 == errors) {
        return Ok(());
    }
    Err(ApiError::invalid(&kind.gvk.group, &kind.gvk.kind, meta::field(new, "name"), &errors))
}
