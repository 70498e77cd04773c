//! Pod Security admission for Pods and for the workloads that contain a Pod template.

use crate::registry::{Strategy, WriteContext};
use crate::storage::Part;
use crate::storage::kinds::{core, is_core};
use apimachinery::builtin::admission::security;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct PodSecurity;

#[async_trait]
impl Strategy for PodSecurity {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        security::applies_to(resource)
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let Some(namespace) = context.namespace_object else { return Ok(()) };
        enforce(context, namespace.value()?, object)
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let is_pod = is_core(context.kind.resource(), "pods");
        if context.part == Part::Status || (is_pod && !security::is_significant_update(new, old)) {
            return Ok(());
        }
        let namespace = context.reader().get_in(context.record, &core("namespaces"), None, context.namespace).await?;
        namespace.map_or(Ok(()), |namespace| enforce(context, &namespace, new))
    }
}

/// Applies the `enforce`, `warn` and `audit` levels of `namespace` to `object`.
fn enforce(context: &mut WriteContext<'_>, namespace: &Value, object: &Value) -> Result<(), ApiError> {
    let verdict = security::evaluate(namespace, context.kind.resource(), object);
    if let Some(audit) = verdict.audit {
        context.scope.annotations.add("pod-security.kubernetes.io/audit-violations", || audit);
    }
    if let Some(reason) = verdict.forbidden {
        return Err(context.forbidden(object, &reason));
    }
    context.warnings.extend(verdict.warning);
    Ok(())
}
