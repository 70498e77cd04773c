//! Dynamic admission: what the webhooks and policies of a cluster make of its writes.
//!
//! The registry asks twice: when an object is complete and may still change ([`Admission::mutate`]), and when it is
//! valid ([`Admission::validate`]). Nothing here runs in a cluster that has neither webhooks nor policies.

mod check;
mod configuration;
mod permissions;
pub(crate) mod policies;
mod reinvocation;
mod request;
mod review;
mod webhooks;

pub(crate) use apimachinery::admission_rules::Operation;
pub(crate) use check::check_expressions;
pub(crate) use configuration::Configuration;
pub(crate) use permissions::Permissions;
pub(crate) use reinvocation::Reinvocation;
pub(crate) use review::Review;

use crate::registry::Registry;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use policies::Policies;
use serde_json::Value;
use webhooks::Webhooks;

/// The group whose objects say how admission works.
pub(crate) const GROUP: &str = "admissionregistration.k8s.io";

/// The webhooks and policies of a cluster, ready to be asked.
#[derive(Debug)]
pub(crate) struct Admission {
    policies: Policies,
    webhooks: Webhooks,
}

impl Admission {
    /// Compiles what configures them, which may take long.
    ///
    /// # Errors
    /// When a selector is none, which was refused when it came.
    pub(crate) fn compile(configuration: &Configuration) -> Result<Self, ApiError> {
        Ok(Self { policies: Policies::compile(configuration), webhooks: Webhooks::compile(configuration)? })
    }

    /// Whether there is nobody to ask.
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.webhooks.is_empty()
    }

    /// Has those change an object that may do so; null where a request has none. Returns what to warn of.
    ///
    /// # Errors
    /// When one refuses it, or fails and must not.
    pub(crate) async fn mutate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: &mut Value,
        again: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.policies.mutate(registry, review, object, again).await?;
        warnings.extend(self.webhooks.mutate(registry, review, object, again).await?);
        Ok(warnings)
    }

    /// Has everybody look at what is about to be done. Returns what to warn of.
    ///
    /// # Errors
    /// When one refuses it, or fails and must not.
    pub(crate) async fn validate(
        &self,
        registry: &Registry,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.policies.validate(registry, review, object).await?;
        warnings.extend(self.webhooks.validate(registry, review, object).await?);
        Ok(warnings)
    }
}

/// Whether writes of a kind are reviewed by nobody: nobody must be able to defend a wrong policy. Webhook
/// configurations are shown to policies only, which [`apimachinery::admission_rules`] sees to.
pub(crate) fn is_exempt(kind: &GroupResource) -> bool {
    kind.group == GROUP && kind.resource.contains("admissionpolic")
}
