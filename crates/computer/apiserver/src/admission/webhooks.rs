//! Admission webhooks. Mutating webhooks are called sequentially, and validating webhooks concurrently.

mod annotations;
mod configuration;
mod exchange;
#[cfg(test)]
mod tests;

use super::{AdmissionController, Configuration, Permissions, Reinvocation, Review};
use crate::expressions::{Activation, Expression, Inputs, PolicyVariables};
use crate::storage::Kind;
use annotations::WebhookAuditor;
use apimachinery::definition::GroupResource;
use apimachinery::patch::json_patch;
use apimachinery::status::ApiError;
use configuration::{Webhook, WebhookType};
use exchange::WebhookResponse;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;

/// The webhooks of a cluster, sorted by the name of their configuration.
#[derive(Debug, Default)]
pub(crate) struct Webhooks {
    mutating: Vec<Webhook>,
    validating: Vec<Webhook>,
}

impl Webhooks {
    /// Fails if a selector is invalid, which validation normally prevents.
    pub(crate) fn compile(configuration: &Configuration) -> Result<Self, ApiError> {
        let all = |webhook_type: WebhookType| -> Result<Vec<Webhook>, ApiError> {
            let each = configuration
                .objects(webhook_type.resource())
                .iter()
                .map(|configuration| Webhook::all(webhook_type, configuration));
            Ok(each.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
        };
        Ok(Self { mutating: all(WebhookType::Mutating)?, validating: all(WebhookType::Validating)? })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.mutating.is_empty() && self.validating.is_empty()
    }

    /// Calls the mutating webhooks and applies their patches to `object`, which is null for a delete. Returns warnings.
    ///
    /// # Errors
    /// If a webhook denies the request, or fails with `failurePolicy: Fail`.
    pub(crate) async fn mutate(
        &self,
        controller: &AdmissionController,
        review: &Review<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = Vec::new();
        for (index, webhook) in self.mutating.iter().enumerate() {
            if !reinvocation.should_run(&webhook.id) {
                continue;
            }
            let given = Some(&*object).filter(|object| !object.is_null());
            let Some(matched_kind) = webhook.matched_kind(review, given) else { continue };
            let auditor =
                WebhookAuditor { annotations: review.annotations, webhook, round: reinvocation.round(), index };
            let call = WebhookCall { controller, review, webhook, matched_kind, auditor };
            let Some(verdict) = call.call(given).await? else { continue };
            warnings.extend(verdict.warnings);
            let (mut changed, patch) = (false, Some(&*verdict.patch).filter(|patch| !is_empty_patch(patch)));
            if let Some(patch) = patch {
                let patched = call.patch(given, patch).await?;
                changed = patched != *object;
                *object = patched;
            }
            auditor.record_mutation(changed, patch);
            reinvocation.record_run(&webhook.id, changed, webhook.reinvoke_if_needed);
        }
        Ok(warnings)
    }

    /// Calls the validating webhooks. Returns warnings.
    ///
    /// # Errors
    /// If a webhook denies the request, or fails with `failurePolicy: Fail`.
    pub(crate) async fn validate(
        &self,
        controller: &AdmissionController,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        let mut calls = Vec::new();
        for (index, webhook) in self.validating.iter().enumerate() {
            if let Some(matched_kind) = webhook.matched_kind(review, object) {
                let auditor = WebhookAuditor { annotations: review.annotations, webhook, round: 0, index };
                calls.push(WebhookCall { controller, review, webhook, matched_kind, auditor });
            }
        }
        let responses: Vec<_> = calls.iter().map(|call| call.call(object)).collect();
        let verdicts: Vec<_> = stream::iter(responses).buffered(controller.parallel_webhooks.max(1)).collect().await;
        let mut warnings = Vec::new();
        for verdict in verdicts {
            warnings.extend(verdict?.into_iter().flat_map(|verdict| verdict.warnings));
        }
        Ok(warnings)
    }
}

/// One call to an admission webhook.
struct WebhookCall<'a> {
    controller: &'a AdmissionController,
    review: &'a Review<'a>,
    webhook: &'a Webhook,
    /// The version of the resource that the webhook matched.
    matched_kind: &'a Kind,
    auditor: WebhookAuditor<'a>,
}

impl WebhookCall<'_> {
    /// Calls the webhook. Returns `None` if its match conditions are not met, or if it fails with `failurePolicy:
    /// Ignore`.
    async fn call(&self, object: Option<&Value>) -> Result<Option<WebhookResponse>, ApiError> {
        let Self { webhook, review, .. } = *self;
        let name = &webhook.name;
        let request = review.request(object, self.matched_kind);
        let (object, old) = (self.convert(object).await?, self.convert(review.old).await?);
        if !self.conditions_hold(&request, object.as_ref(), old.as_ref()).await? {
            return Ok(None);
        }
        if review.dry_run && !webhook.supports_dry_run {
            return Err(ApiError::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        match self.exchange(request, object, old).await {
            Ok(verdict) => {
                self.auditor.record_annotations(&verdict.annotations);
                verdict.denial.map_or(Ok(()), Err)?;
                Ok(Some(WebhookResponse { denial: None, ..verdict }))
            }
            Err(why) if webhook.ignores_failures => {
                tracing::warn!(
                    cluster = review.record.name,
                    webhook = name,
                    why,
                    "ignoring failed admission webhook because of its failurePolicy"
                );
                self.auditor.record_failed_open();
                Ok(None)
            }
            Err(why) => Err(ApiError::internal(format!("failed calling webhook {name:?}: {why}"))),
        }
    }

    async fn conditions_hold(
        &self,
        request: &Value,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<bool, ApiError> {
        let Self { controller, review, webhook, .. } = *self;
        if webhook.conditions.expressions().next().is_none() {
            return Ok(true);
        }
        let uses_authorizer = webhook.conditions.expressions().any(Expression::uses_authorizer);
        let permissions = if uses_authorizer {
            Permissions::read(&controller.reader, review).await?
        } else {
            Permissions::none(review)
        };
        let inputs = Inputs {
            object: object.unwrap_or(&Value::Null),
            old: old.unwrap_or(&Value::Null),
            request,
            namespace: review.namespace.unwrap_or(&Value::Null),
            params: &Value::Null,
            authorizer: &permissions,
        };
        match webhook.conditions.matches(&mut Activation::new(inputs, &PolicyVariables::default())) {
            Err(_) if webhook.ignores_failures => Ok(false),
            Err(why) => {
                let GroupResource { group, resource } = review.kind.resource();
                Err(ApiError::forbidden(group, resource, review.name, &why))
            }
            Ok(hold) => Ok(hold),
        }
    }

    async fn exchange(
        &self,
        request: Value,
        object: Option<Value>,
        old: Option<Value>,
    ) -> Result<WebhookResponse, String> {
        let Self { controller, review, webhook, .. } = *self;
        let version = webhook.version.ok_or("webhook does not accept known AdmissionReview versions (v1, v1beta1)")?;
        let uid = uuid::Uuid::new_v4().to_string();
        let review_request = exchange::review_request(version, &uid, request, object, old);
        let body = webhook
            .client
            .call(&controller.dialer, &controller.reader, review.record, review_request, webhook.timeout)
            .await;
        let body = body.map_err(|why| format!("failed to call webhook: {why}"))?;
        let verdict = exchange::parse_response(
            &webhook.name,
            version,
            &uid,
            webhook.webhook_type == WebhookType::Mutating,
            &body,
        );
        verdict.map_err(|why| format!("received invalid webhook response: {why}"))
    }

    /// Whether `object` has the resource's own kind, rather than that of a subresource such as Scale.
    fn has_resource_kind(&self, object: &Value) -> bool {
        self.review.gvk(Some(object)) == self.review.kind.gvk
    }

    /// Converts an object to the version that the webhook matched.
    async fn convert(&self, object: Option<&Value>) -> Result<Option<Value>, ApiError> {
        let Self { controller, review, matched_kind, .. } = *self;
        match object {
            Some(object) if matched_kind.gvk != review.kind.gvk && self.has_resource_kind(object) => {
                controller.reader.convert_version(review.record, review.kind, matched_kind, object).await.map(Some)
            }
            object => Ok(object.cloned()),
        }
    }

    /// Applies the webhook's patch, and converts the result back to the request's version.
    async fn patch(&self, object: Option<&Value>, patch: &[u8]) -> Result<Value, ApiError> {
        let Self { controller, review, webhook, matched_kind, .. } = *self;
        let Some(before) = object.filter(|_| review.operation != super::Operation::Connect) else {
            return Err(ApiError::internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                webhook.name
            )));
        };
        let converted = self.convert(object).await?.unwrap_or_default();
        let patched = json_patch(&converted, patch).map_err(|error| ApiError::internal(error.message))?;
        if !self.has_resource_kind(before) {
            return Ok(patched);
        }
        let patched = matched_kind.decode_mutated(patched).map_err(ApiError::internal)?;
        if matched_kind.gvk == review.kind.gvk {
            return Ok(patched);
        }
        controller.reader.convert_version(review.record, matched_kind, review.kind, &patched).await
    }
}

/// Whether a patch has no operations.
fn is_empty_patch(patch: &[u8]) -> bool {
    matches!(patch.trim_ascii(), b"" | b"[]" | b"null")
}
