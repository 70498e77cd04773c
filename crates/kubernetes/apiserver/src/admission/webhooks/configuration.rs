//! Parses the webhooks of a MutatingWebhookConfiguration or ValidatingWebhookConfiguration.

use super::exchange;
use crate::admission::Review;
use crate::admission::configuration::{MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS};
use crate::backends::webhook::Client;
use crate::expressions::{Compiler, Conditions, Declarations};
use crate::storage::Kind;
use apimachinery::admission_rules::Criteria;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::time::Duration;

const DEFAULT_TIMEOUT_SECONDS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WebhookType {
    Mutating,
    Validating,
}

impl WebhookType {
    /// The resource that configures webhooks of this type.
    pub(super) fn resource(self) -> &'static str {
        match self {
            Self::Mutating => MUTATING_WEBHOOKS,
            Self::Validating => VALIDATING_WEBHOOKS,
        }
    }
}

/// A parsed webhook.
#[derive(Debug)]
pub(super) struct Webhook {
    pub(super) name: String,
    /// The name of the configuration object.
    pub(super) configuration: String,
    /// Identifies the webhook within its cluster, for tracking reinvocation.
    pub(super) id: String,
    pub(super) webhook_type: WebhookType,
    criteria: Criteria,
    pub(super) conditions: Conditions,
    pub(super) client: Client,
    /// The namespace and name of the Service, if the webhook runs in the cluster and has a rule for new Pods.
    pub(super) pod_review_service: Option<(String, String)>,
    /// The `AdmissionReview` version to send. `None` if the webhook accepts no supported version.
    pub(super) review_version: Option<&'static str>,
    pub(super) timeout: Duration,
    /// Whether `failurePolicy` is `Ignore`.
    pub(super) ignores_failures: bool,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(super) reinvoke_if_needed: bool,
    /// Whether `sideEffects` is `None` or `NoneOnDryRun`.
    pub(super) supports_dry_run: bool,
}

impl Webhook {
    /// Parses all webhooks of a configuration. Fails if a selector is invalid.
    pub(super) fn parse_all(webhook_type: WebhookType, configuration: &Value) -> Result<Vec<Self>, ApiError> {
        let configuration_name = configuration["metadata"]["name"].as_str().unwrap_or_default();
        let webhooks = configuration["webhooks"].as_array().into_iter().flatten();
        let id = |index| format!("{webhook_type:?}/{configuration_name}/{index}");
        webhooks
            .enumerate()
            .map(|(index, webhook)| Self::parse(webhook_type, configuration_name, id(index), webhook))
            .collect()
    }

    /// The version of the resource that the webhook's rules and selectors match. Does not evaluate `matchConditions`.
    pub(super) fn matched_kind<'a>(&self, review: &'a Review<'_>, object: Option<&Value>) -> Option<&'a Kind> {
        review.matched_kind(&self.criteria, object)
    }

    fn parse(
        webhook_type: WebhookType,
        configuration_name: &str,
        id: String,
        webhook: &Value,
    ) -> Result<Self, ApiError> {
        let ignores_failures = webhook["failurePolicy"] == "Ignore";
        Ok(Self {
            name: webhook["name"].as_str().unwrap_or_default().to_owned(),
            configuration: configuration_name.to_owned(),
            id,
            webhook_type,
            criteria: Criteria::of_webhook(webhook)?,
            conditions: compile_conditions(&webhook["matchConditions"]),
            client: Client::new(&webhook["clientConfig"]),
            pod_review_service: pod_review_service(webhook),
            review_version: exchange::negotiate_version(&webhook["admissionReviewVersions"]),
            timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(DEFAULT_TIMEOUT_SECONDS)),
            ignores_failures,
            reinvoke_if_needed: webhook["reinvocationPolicy"] == "IfNeeded",
            supports_dry_run: matches!(webhook["sideEffects"].as_str(), Some("None" | "NoneOnDryRun")),
        })
    }
}

fn pod_review_service(webhook: &Value) -> Option<(String, String)> {
    let service = &webhook["clientConfig"]["service"];
    let (namespace, name) = (service["namespace"].as_str()?, service["name"].as_str()?);
    api::sleep::reviews_new_pods(webhook).then(|| (namespace.to_owned(), name.to_owned()))
}

fn compile_conditions(match_conditions: &Value) -> Conditions {
    match match_conditions.as_array() {
        Some(items) if !items.is_empty() => {
            Conditions::compile(&Compiler::new(&Declarations::default()), match_conditions)
        }
        _ => Conditions::default(),
    }
}
