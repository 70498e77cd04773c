//! CustomResourceDefinitions: reserved names, CEL validation rules and `status.acceptedNames`.
//!
//! A CRD must not shadow one of the server's own kinds. Controllers read those kinds across all clusters and trust
//! their content, so a tenant who could store such objects could act on other clusters.

use crate::expressions::check_crd_rules;
use crate::registry::validation::reject_if_invalid;
use crate::registry::{ExpressionCheck, Strategy, Transaction, WriteContext};
use crate::storage::custom_kinds::is_crd;
use crate::storage::{LogicalClusterKind, Target, crd_names, keys, meta};
use apimachinery::builtin::apiextensions::accept_names;
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;
use store::Op;

#[derive(Debug)]
pub(super) struct Crds;

#[async_trait]
impl Strategy for Crds {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_crd(resource)
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        check_group_not_reserved(context, object)?;
        let spec = &object["spec"];
        let resource = GroupResource {
            group: meta::string_field(spec, "group").to_owned(),
            resource: meta::string_field(&spec["names"], "plural").to_owned(),
        };
        if context.reader().definitions().resource(&resource).is_some() {
            return reject_group(context, object, "has a built-in kind of this name");
        }
        Ok(())
    }

    fn expression_check(&self) -> Option<ExpressionCheck> {
        Some(|new, old| {
            let changed = old.is_none_or(|old| old["spec"] != new["spec"]);
            if changed { check_crd_rules(new, old) } else { Vec::new() }
        })
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        if let Some(old) = old {
            crd_names::preserve(new, old);
        }
        if old.is_some_and(|old| transaction.dry_run || new["spec"]["names"] == old["spec"]["names"]) {
            return Ok(());
        }
        // Every name change in a cluster writes this key, so two CRDs cannot claim the same name concurrently.
        let Target { record: cluster_record, kind, .. } = transaction.target;
        let key = keys::crd_names(&cluster_record.name);
        transaction.read_key(key.clone()).await?;
        transaction.txn.ops.push(Op::Put { key, value: Bytes::new() });
        let existing = transaction.reader().list_in(cluster_record, kind.resource(), None).await?;
        accept_names(new, &existing, &meta::rfc3339(meta::now()));
        Ok(())
    }
}

/// Rejects a `spec.group` that equals, or is a subdomain of, a group of the API through which clusters are managed.
/// That API borrows some groups from the kcp project. Ordinary clusters may use those, because the server stores its
/// own kinds of those groups under other keys (`internal_resource`).
pub(super) fn check_group_not_reserved(context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
    let group = meta::string_field(&object["spec"], "group");
    let is_reserved = context
        .reader()
        .definitions()
        .iter()
        .filter(|kind| !kind.is_served_in(LogicalClusterKind::Cluster))
        .map(|kind| if kind.is_served_in(context.record.kind) { kind.resource() } else { kind.internal_resource() })
        .filter_map(|resource| group.strip_suffix(resource.group.as_str()))
        .any(|prefix| prefix.is_empty() || prefix.ends_with('.'));
    if is_reserved { reject_group(context, object, "is this server's own group") } else { Ok(()) }
}

fn reject_group(context: &WriteContext<'_>, object: &Value, detail: &str) -> Result<(), ApiError> {
    let error = FieldError {
        kind: FieldErrorKind::Invalid,
        field: "spec.group".into(),
        value: Some(meta::string_field(&object["spec"], "group").into()),
        detail: detail.into(),
    };
    reject_if_invalid(context.kind, object, &[error])
}
