//! Handles the calls to webhooks that the cluster's sleep has stopped. A write from outside wakes the cluster and waits.
//!
//! New Pods are deferred instead. Otherwise `failurePolicy: Ignore` would admit them unreviewed, and `Fail` would make
//! their controllers back off. The Pods that serve such webhooks are not deferred, so they start first. The sleep
//! controller limits the wait.

use super::WebhookCall;
use crate::admission::Operation;
use crate::auth::author::Author;
use crate::backends::tunnel::StreamGuard;
use crate::concurrency::limiter::release_seat_during;
use crate::storage::kinds::{core, is_core};
use crate::storage::tenancy::{ASLEEP_MESSAGE, Sleep};
use apimachinery::selector::LabelSelector;
use apimachinery::status::ApiError;
use controller_runtime::ClientError;
use serde_json::Value;
use std::collections::BTreeSet;

impl WebhookCall<'_> {
    /// Whether a client outside the cluster needs a webhook inside it, for another object than a Pod.
    fn is_from_outside(&self) -> bool {
        let Self { review, webhook, .. } = *self;
        webhook.client.is_service()
            && Author::of(review.user, &review.cluster_record.name) == Author::Outside
            && !is_core(review.kind.resource(), "pods")
    }

    /// Whether the write changes nothing in a sleeping cluster. A GitOps tool repeats such writes, which must not wake it.
    pub(super) fn is_needless_in_sleep(&self, object: Option<&Value>) -> bool {
        let Self { controller, review, .. } = *self;
        let (Some(new), Some(old)) = (object, review.old) else { return false };
        self.is_from_outside()
            && controller.dialer.is_asleep(&review.cluster_record.name)
            && without_managed_fields(new) == without_managed_fields(old)
    }

    /// Wakes a cluster whose Pods are stopped, and waits for them. It stays awake until the result is dropped.
    pub(super) async fn wake_backend(&self) -> Option<StreamGuard> {
        if !self.is_from_outside() {
            return None;
        }
        release_seat_during(self.controller.dialer.wake_for_write(&self.review.cluster_record.name)).await
    }

    /// The cluster's sleep state, if `object` is a new Pod that must wait until this webhook responds.
    pub(super) async fn deferring_sleep(&self, object: Option<&Value>) -> Result<Option<Sleep>, ApiError> {
        let Self { controller, review, webhooks, webhook, .. } = *self;
        let creates_pod = review.operation == Operation::Create
            && review.subresource.is_none()
            && is_core(review.kind.resource(), "pods");
        let (true, Some(pod), Some((namespace, name))) = (creates_pod, object, &webhook.pod_review_service) else {
            return Ok(None);
        };
        let Some(sleep) = controller.reader.sleep(&review.cluster_record.name).await? else { return Ok(None) };
        // A wake starts no Pods for a Service that is missing or has no selector.
        if self.service_selector(namespace, name).await?.is_none() {
            return Ok(None);
        }
        // Two webhooks may review each other's Pods, so the backend of any of them waits for none.
        let services: BTreeSet<&(String, String)> = webhooks
            .mutating
            .iter()
            .chain(&webhooks.validating)
            .filter_map(|webhook| webhook.pod_review_service.as_ref())
            .filter(|(namespace, _)| namespace == review.namespace_name())
            .collect();
        for (namespace, name) in services {
            let selector = self.service_selector(namespace, name).await?;
            if selector.is_some_and(|selector| selector.matches(&pod["metadata"]["labels"])) {
                return Ok(None);
            }
        }
        Ok(Some(sleep))
    }

    async fn service_selector(&self, namespace: &str, name: &str) -> Result<Option<LabelSelector>, ApiError> {
        let (reader, services) = (&self.controller.reader, core("services"));
        let service = reader.get_in(self.review.cluster_record, &services, Some(namespace), Some(name)).await?;
        let labels = service.as_ref().map(|service| &service["spec"]["selector"]);
        let has_items = |labels: &&Value| labels.as_object().is_some_and(|labels| !labels.is_empty());
        Ok(labels.filter(has_items).map(LabelSelector::from_labels))
    }
}

fn without_managed_fields(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    object
}

pub(super) fn asleep_error(webhook: &str) -> ApiError {
    let message = format!("the Pod needs admission webhook {webhook:?}, but {ASLEEP_MESSAGE}");
    ApiError::new(503, ClientError::CLUSTER_ASLEEP, message)
}

pub(super) fn waking_error(webhook: &str, error: &str) -> ApiError {
    // The cause changes from call to call, and a controller would write each new message to its workload's status.
    tracing::debug!(webhook, error, "deferring a Pod until its admission webhook responds");
    let message = format!("the cluster is waking, and admission webhook {webhook:?} does not respond yet; try again");
    ApiError::new(503, ClientError::CLUSTER_WAKING, message)
}
