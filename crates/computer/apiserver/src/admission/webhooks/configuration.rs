//! One webhook of a configuration, read and ready to be called.

use super::exchange;
use crate::admission::Review;
use crate::admission::configuration::{MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS};
use crate::expressions::{Compiler, Conditions, Scope};
use crate::registry::Kind;
use crate::webhook::Client;
use apimachinery::admission_rules::Criteria;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::time::Duration;

/// What is waited for a webhook that does not say so, seconds.
const TIMEOUT: u64 = 10;

/// What a webhook is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It may change objects.
    Mutating,
    /// It only judges them.
    Validating,
}

impl Role {
    /// The kind that configures webhooks of this role.
    pub(super) fn resource(self) -> &'static str {
        match self {
            Self::Mutating => MUTATING_WEBHOOKS,
            Self::Validating => VALIDATING_WEBHOOKS,
        }
    }
}

/// One webhook.
#[derive(Debug)]
pub(super) struct Webhook {
    pub(super) name: String,
    /// The name of the object that has it.
    pub(super) configuration: String,
    /// Unique in the cluster.
    pub(super) id: String,
    pub(super) role: Role,
    criteria: Criteria,
    pub(super) conditions: Conditions,
    pub(super) client: Client,
    /// The version of `AdmissionReview` that it is sent.
    pub(super) version: Option<&'static str>,
    pub(super) timeout: Duration,
    /// Whether a write goes on when it cannot be asked.
    pub(super) ignores_failures: bool,
    /// Whether it is asked again when the object changed after its turn.
    pub(super) again_if_needed: bool,
    /// Whether it does nothing else than to answer when a write is tried without effect.
    pub(super) knows_dry_run: bool,
}

impl Webhook {
    /// Reads every webhook of a configuration.
    ///
    /// # Errors
    /// When a selector is none, which was refused when it came.
    pub(super) fn all(role: Role, configuration: &Value) -> Result<Vec<Self>, ApiError> {
        let of = configuration["metadata"]["name"].as_str().unwrap_or_default();
        let webhooks = configuration["webhooks"].as_array().into_iter().flatten();
        let id = |index| format!("{role:?}/{of}/{index}");
        webhooks.enumerate().map(|(index, webhook)| Self::read(role, of, id(index), webhook)).collect()
    }

    /// The version of the kind that the webhook wants to see a write in, if its conditions hold; `None` if it does not
    /// want to see it.
    pub(super) fn wants<'a>(&self, review: &'a Review<'_>, object: Option<&Value>) -> Option<&'a Kind> {
        review.shown_to(&self.criteria, object)
    }

    fn read(role: Role, of: &str, id: String, webhook: &Value) -> Result<Self, ApiError> {
        let ignores_failures = webhook["failurePolicy"] == "Ignore";
        Ok(Self {
            name: webhook["name"].as_str().unwrap_or_default().to_owned(),
            configuration: of.to_owned(),
            id,
            role,
            criteria: Criteria::of_webhook(webhook)?,
            conditions: conditions(&webhook["matchConditions"]),
            client: Client::of(&webhook["clientConfig"]),
            version: exchange::version(&webhook["admissionReviewVersions"]),
            timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(TIMEOUT)),
            ignores_failures,
            again_if_needed: webhook["reinvocationPolicy"] == "IfNeeded",
            knows_dry_run: matches!(webhook["sideEffects"].as_str(), Some("None" | "NoneOnDryRun")),
        })
    }
}

fn conditions(given: &Value) -> Conditions {
    match given.as_array() {
        Some(some) if !some.is_empty() => Conditions::compile(&Compiler::new(&Scope::default()), given),
        _ => Conditions::default(),
    }
}
