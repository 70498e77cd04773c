//! APIResourceSchemas: reserved groups, CEL validation rules, and protection from deletion while they are exported.

use crate::expressions::check_crd_rules;
use crate::registry::validation::reject_if_invalid;
use crate::registry::{ExpressionCheck, Strategy, Transaction, WriteContext};
use crate::storage::sharing::{self, EXPORTS, INTERNAL_GROUP, SCHEMAS};
use crate::storage::{Storage, Target, meta};
use api::kcp::apis::{GROUP, schema_field, to_crd};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Schemas;

#[async_trait]
impl Strategy for Schemas {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.resource == SCHEMAS && resource.group == INTERNAL_GROUP
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        let group = meta::string_field(&object["spec"], "group");
        if !is_reserved(context.registry.storage(), group) {
            return Ok(());
        }
        let detail = "belongs to the server's own kinds; use a domain that you control".into();
        let error =
            FieldError { kind: FieldErrorKind::Invalid, field: "spec.group".into(), value: Some(group.into()), detail };
        reject_if_invalid(context.kind, object, &[error])
    }

    fn expression_check(&self) -> Option<ExpressionCheck> {
        Some(|new, old| match old {
            None => check_crd_rules(&to_crd(new), None).into_iter().map(schema_field).collect(),
            Some(_) => Vec::new(),
        })
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<(), ApiError> {
        if new.is_some() {
            return Ok(());
        }
        let Target { record, name, .. } = transaction.target;
        for export in transaction.reader().list_in(record, &sharing::internal(EXPORTS), None).await? {
            if export["spec"]["resources"].as_array().into_iter().flatten().any(|resource| resource["schema"] == name) {
                let export = meta::field(&export, "name");
                let message = format!("the APIExport {export:?} uses it; update or delete that export first");
                return Err(ApiError::forbidden(GROUP, SCHEMAS, name, &message));
            }
        }
        Ok(())
    }
}

/// Whether the server defines kinds in a group. Controllers trust the keys of those kinds across all clusters.
fn is_reserved(storage: &Storage, group: &str) -> bool {
    let is_below = |domain: &str| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let mut kinds = storage.definitions().iter().chain(storage.default_crds().iter().map(|crd| &crd.kind));
    is_below(api::GROUP) || is_below("kcp.io") || group == "metrics.k8s.io" || kinds.any(|kind| kind.gvk.group == group)
}
