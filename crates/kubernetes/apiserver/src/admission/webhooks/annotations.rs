//! Audit annotations of webhook calls, with the same keys as kube-apiserver.

use super::configuration::{Webhook, WebhookType};
use crate::request::AuditAnnotations;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// Writes the audit annotations for one webhook call.
#[derive(Clone, Copy, Debug)]
pub(super) struct WebhookAuditor<'a> {
    pub(super) annotations: &'a AuditAnnotations,
    pub(super) webhook: &'a Webhook,
    /// The mutation round: 0 for the first call, and 1 for a reinvocation.
    pub(super) round: usize,
    /// The index among all mutating or all validating webhooks.
    pub(super) index: usize,
}

/// The value of a `mutation` or `patch` annotation. The field order matches kube-apiserver.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MutationAnnotation<'a> {
    configuration: &'a str,
    webhook: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    mutated: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_type: Option<&'static str>,
}

impl WebhookAuditor<'_> {
    /// Records the `auditAnnotations` of the webhook's response.
    pub(super) fn record_annotations(&self, annotations: &Map<String, Value>) {
        for (key, value) in annotations {
            let text = value.as_str().unwrap_or_default();
            self.annotations.add(&format!("{}/{key}", self.webhook.name), || text.to_owned());
        }
    }

    /// Records that the call failed and that the failure was ignored.
    pub(super) fn record_failed_open(&self) {
        let webhook_type = match self.webhook.webhook_type {
            WebhookType::Mutating => "mutating",
            WebhookType::Validating => "validating",
        };
        self.annotations.add(&self.key(&format!("failed-open.{webhook_type}")), || self.webhook.name.clone());
    }

    /// Records whether the webhook changed the object, and its patch if it returned one.
    pub(super) fn record_mutation(&self, mutated: bool, patch: Option<&[u8]>) {
        let annotation = MutationAnnotation {
            configuration: &self.webhook.configuration,
            webhook: &self.webhook.name,
            mutated: None,
            patch: None,
            patch_type: None,
        };
        // Serializing strings and raw JSON cannot fail.
        let to_json = |annotation: MutationAnnotation<'_>| serde_json::to_string(&annotation).unwrap_or_default();
        if let Some(patch) = patch.and_then(|patch| serde_json::from_slice::<&RawValue>(patch).ok()) {
            let patch_type = Some("JSONPatch");
            let with_patch = MutationAnnotation { patch: Some(patch), patch_type, ..annotation };
            self.annotations.add_object_data(&self.key("patch"), || to_json(with_patch));
        }
        self.annotations
            .add(&self.key("mutation"), || to_json(MutationAnnotation { mutated: Some(mutated), ..annotation }));
    }

    fn key(&self, prefix: &str) -> String {
        format!("{prefix}.webhook.admission.k8s.io/round_{}_index_{}", self.round, self.index)
    }
}
