//! Admission webhooks. Mutating webhooks are called sequentially, and validating webhooks concurrently.

mod annotations;
mod configuration;
mod exchange;
mod sleep;
#[cfg(test)]
mod tests;

use super::{AdmissionController, Configuration, Permissions, Reinvocation, Review};
use crate::backends::webhook::wake::retry_after_wake;
use crate::concurrency::offload;
use crate::expressions::{Activation, Expression, Inputs, PolicyVariables};
use crate::storage::Kind;
use crate::storage::defaulting::check_mutated_size;
use crate::storage::tenancy::Sleep;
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
    /// Parses all webhooks of a cluster. Fails if a selector is invalid, which validation normally prevents.
    pub(crate) fn compile(configuration: &Configuration) -> Result<Self, ApiError> {
        let parse_webhooks = |webhook_type: WebhookType| -> Result<Vec<Webhook>, ApiError> {
            let per_configuration = configuration
                .objects(webhook_type.resource())
                .iter()
                .map(|configuration| Webhook::parse_all(webhook_type, configuration));
            Ok(per_configuration.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
        };
        Ok(Self {
            mutating: parse_webhooks(WebhookType::Mutating)?,
            validating: parse_webhooks(WebhookType::Validating)?,
        })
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
            let current_object = Some(&*object).filter(|object| !object.is_null());
            let Some(matched_kind) = webhook.matched_kind(review, current_object) else { continue };
            let auditor =
                WebhookAuditor { annotations: review.annotations, webhook, round: reinvocation.round(), index };
            let call = WebhookCall { controller, review, webhooks: self, webhook, matched_kind, auditor };
            let Some(response) = call.call(current_object).await? else { continue };
            warnings.extend(response.warnings);
            let (mut changed, patch) = (false, Some(&*response.patch).filter(|patch| !is_empty_patch(patch)));
            if let Some(patch) = patch {
                let patched = call.apply_patch(current_object, patch).await?;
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
                calls.push(WebhookCall { controller, review, webhooks: self, webhook, matched_kind, auditor });
            }
        }
        let pending_calls: Vec<_> = calls.iter().map(|call| call.call(object)).collect();
        let results: Vec<_> = stream::iter(pending_calls).buffered(controller.parallel_webhooks.max(1)).collect().await;
        let mut warnings = Vec::new();
        for response in results {
            warnings.extend(response?.into_iter().flat_map(|response| response.warnings));
        }
        Ok(warnings)
    }
}

/// One call to an admission webhook.
struct WebhookCall<'a> {
    controller: &'a AdmissionController,
    review: &'a Review<'a>,
    /// All webhooks of the cluster.
    webhooks: &'a Webhooks,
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
        offload::checkpoint().await?;
        if self.is_needless_in_sleep(object) {
            return Ok(None);
        }
        let request = review.request(object, self.matched_kind);
        let (object, old) = (self.convert(object).await?, self.convert(review.old).await?);
        if !self.matches_conditions(&request, object.as_ref(), old.as_ref()).await? {
            return Ok(None);
        }
        if review.dry_run && !webhook.supports_dry_run {
            return Err(ApiError::bad_request(format!("admission webhook {name:?} does not support dry run")));
        }
        let sleep = Box::pin(self.deferring_sleep(object.as_ref())).await?;
        if sleep == Some(Sleep::Asleep) {
            return Err(sleep::asleep_error(name));
        }
        match self.send_review(request, object, old).await {
            Ok(response) => {
                self.auditor.record_annotations(&response.annotations);
                response.denial.map_or(Ok(()), Err)?;
                Ok(Some(WebhookResponse { denial: None, ..response }))
            }
            Err(error) if sleep.is_some() => Err(sleep::waking_error(name, &error)),
            Err(error) if webhook.ignores_failures => {
                tracing::warn!(
                    cluster = review.cluster_record.name,
                    webhook = name,
                    error,
                    "ignoring failed admission webhook because of its failurePolicy"
                );
                self.auditor.record_failed_open();
                Ok(None)
            }
            Err(error) => Err(ApiError::internal(format!("failed calling webhook {name:?}: {error}"))),
        }
    }

    async fn matches_conditions(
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
        let evaluate = || webhook.conditions.matches(&mut Activation::new(inputs, &PolicyVariables::default()));
        match offload::off_worker(evaluate) {
            Err(_) if webhook.ignores_failures => Ok(false),
            Err(error) => {
                let GroupResource { group, resource } = review.kind.resource();
                Err(ApiError::forbidden(group, resource, review.name, &error))
            }
            Ok(matches) => Ok(matches),
        }
    }

    async fn send_review(
        &self,
        request: Value,
        object: Option<Value>,
        old: Option<Value>,
    ) -> Result<WebhookResponse, String> {
        let Self { controller, review, webhook, .. } = *self;
        let version =
            webhook.review_version.ok_or("webhook does not accept known AdmissionReview versions (v1, v1beta1)")?;
        let uid = uuid::Uuid::new_v4().to_string();
        let review_request = exchange::review_request(version, &uid, request, object, old);
        let post = |document| {
            webhook.client.call(
                &controller.dialer,
                &controller.reader,
                review.cluster_record,
                document,
                webhook.timeout,
            )
        };
        let body = match Box::pin(self.wake_backend()).await {
            Some(_awake) => Box::pin(retry_after_wake(|| post(review_request.clone()))).await,
            None => post(review_request).await,
        };
        let body = body.map_err(|error| format!("failed to call webhook: {error}"))?;
        let response = exchange::parse_response(
            &webhook.name,
            version,
            &uid,
            webhook.webhook_type == WebhookType::Mutating,
            &body,
        );
        response.map_err(|error| format!("received invalid webhook response: {error}"))
    }

    /// Whether `object` has the resource's own kind, rather than that of a subresource such as Scale.
    fn has_resource_kind(&self, object: &Value) -> bool {
        self.review.gvk(Some(object)) == self.review.kind.gvk
    }

    /// Converts an object to the version that the webhook matched.
    async fn convert(&self, object: Option<&Value>) -> Result<Option<Value>, ApiError> {
        let Self { controller, review, matched_kind, .. } = *self;
        match object {
            Some(object) if matched_kind.gvk != review.kind.gvk && self.has_resource_kind(object) => controller
                .reader
                .convert_version(review.cluster_record, review.kind, matched_kind, object)
                .await
                .map(Some),
            object => Ok(object.cloned()),
        }
    }

    /// Applies the webhook's patch, and converts the result back to the request's version.
    async fn apply_patch(&self, object: Option<&Value>, patch: &[u8]) -> Result<Value, ApiError> {
        let Self { controller, review, webhook, matched_kind, .. } = *self;
        let Some(original) = object.filter(|_| review.operation != super::Operation::Connect) else {
            return Err(ApiError::internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                webhook.name
            )));
        };
        let converted = self.convert(object).await?.unwrap_or_default();
        offload::expect_input(patch.len()).await?;
        let patched = json_patch(&converted, patch).map_err(|error| ApiError::internal(error.message))?;
        check_mutated_size(&converted, &patched)?;
        if !self.has_resource_kind(original) {
            return Ok(patched);
        }
        let patched = matched_kind.decode_mutated(patched).map_err(ApiError::internal)?;
        if matched_kind.gvk == review.kind.gvk {
            return Ok(patched);
        }
        controller.reader.convert_version(review.cluster_record, matched_kind, review.kind, &patched).await
    }
}

/// Whether a patch has no operations.
fn is_empty_patch(patch: &[u8]) -> bool {
    matches!(patch.trim_ascii(), b"" | b"[]" | b"null")
}
