//! Webhook configurations, admission policies and their bindings: checks their CEL expressions, and invalidates the
//! compiled admission configuration of the cluster.

use crate::admission::policies::type_check_policy;
use crate::admission::{GROUP, check_expressions};
use crate::registry::{ExpressionCheck, Strategy, Transaction, WriteContext};
use crate::storage::{Part, keys};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;
use store::Op;

#[derive(Debug)]
pub(super) struct AdmissionConfiguration;

#[async_trait]
impl Strategy for AdmissionConfiguration {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == GROUP
    }

    fn expression_check(&self) -> Option<ExpressionCheck> {
        Some(|new, old| {
            let changed = old.is_none_or(|old| old["spec"] != new["spec"] || old["webhooks"] != new["webhooks"]);
            if changed { check_expressions(new) } else { Vec::new() }
        })
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        update_type_checking(context, object).await
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if context.part == Part::Status || new["spec"] == old["spec"] {
            return Ok(());
        }
        update_type_checking(context, new).await
    }

    async fn before_commit(
        &self,
        transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        _new: Option<&Value>,
    ) -> Result<(), ApiError> {
        // The compiled configuration is cached by this key's revision.
        let key = keys::admission(&transaction.target.record.name);
        transaction.txn.ops.push(Op::Put { key, value: Bytes::new() });
        Ok(())
    }
}

/// Sets `status.typeChecking` if `object` is a ValidatingAdmissionPolicy.
async fn update_type_checking(context: &WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
    if context.kind.resource().resource != "validatingadmissionpolicies" {
        return Ok(());
    }
    type_check_policy(context.reader(), context.registry.storage().executor(), context.record, object).await
}
