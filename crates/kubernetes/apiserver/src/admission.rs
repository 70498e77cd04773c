//! Dynamic admission: the webhooks and CEL policies of each logical cluster (an isolated Kubernetes API on this
//! server).
//!
//! The registry obtains a [`Reviewer`] for each write and calls it in two phases: mutation after defaulting, and
//! validation once the object is valid. In a cluster without webhooks or policies, this costs one store read.

mod check;
mod configuration;
mod permissions;
pub(crate) mod policies;
mod reinvocation;
mod request;
mod review;
mod reviewer;
mod scope;
mod webhooks;

pub(crate) use apimachinery::admission_rules::Operation;
pub(crate) use check::check_expressions;
pub(crate) use configuration::Configuration;
pub(crate) use permissions::Permissions;
pub(crate) use reinvocation::Reinvocation;
pub(crate) use review::Review;
pub(crate) use reviewer::Reviewer;
pub(crate) use scope::RequestScope;

use crate::backends::Dialer;
use crate::cache::compiled::{Compiled, Footprint};
use crate::concurrency::executor::FairExecutor;
use crate::storage::Reader;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use policies::Policies;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use store::Revision;
use webhooks::Webhooks;

/// The API group of webhook configurations and admission policies.
pub(crate) const GROUP: &str = "admissionregistration.k8s.io";

/// Runs dynamic admission for all logical clusters.
pub(crate) struct AdmissionController {
    reader: Reader,
    dialer: Arc<Dialer>,
    executor: FairExecutor,
    /// Maximum number of clusters whose compiled configuration is cached.
    cache_capacity: usize,
    /// Maximum number of validating webhooks called concurrently for one write.
    parallel_webhooks: usize,
}

impl AdmissionController {
    pub(crate) fn new(
        reader: Reader,
        dialer: Arc<Dialer>,
        executor: FairExecutor,
        cache_capacity: usize,
        parallel_webhooks: usize,
    ) -> Self {
        Self { reader, dialer, executor, cache_capacity, parallel_webhooks }
    }

    /// Evicts compiled configurations that have been unused for `idle_timeout`.
    pub(crate) fn sweep(&self, idle_timeout: Duration) {
        self.reader.compiled().sweep::<CompiledAdmission>(idle_timeout);
    }
}

/// The compiled webhooks and policies of one cluster.
#[derive(Debug)]
pub(crate) struct CompiledAdmission {
    policies: Policies,
    webhooks: Webhooks,
    /// The revision at which the configuration last changed.
    revision: Revision,
    footprint: Footprint,
}

impl Compiled for CompiledAdmission {
    fn footprint(&self) -> &Footprint {
        &self.footprint
    }
}

impl CompiledAdmission {
    /// Compiles a configuration. This can be CPU-heavy.
    ///
    /// # Errors
    /// If a selector is invalid, which validation normally prevents.
    pub(crate) fn compile(
        configuration: &Configuration,
        revision: Revision,
        footprint: Footprint,
    ) -> Result<Self, ApiError> {
        let (policies, webhooks) = (Policies::compile(configuration), Webhooks::compile(configuration)?);
        Ok(Self { policies, webhooks, revision, footprint })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.webhooks.is_empty()
    }

    /// Runs the mutating policies, then the mutating webhooks, and returns their warnings. `object` is null for a
    /// delete.
    ///
    /// # Errors
    /// If one of them denies the request, or fails with `failurePolicy: Fail`.
    pub(crate) async fn mutate(
        &self,
        controller: &AdmissionController,
        review: &Review<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.policies.mutate(&controller.reader, review, object, reinvocation).await?;
        warnings.extend(self.webhooks.mutate(controller, review, object, reinvocation).await?);
        Ok(warnings)
    }

    /// Runs the validating policies, then the validating webhooks, and returns their warnings.
    ///
    /// # Errors
    /// If one of them denies the request, or fails with `failurePolicy: Fail`.
    pub(crate) async fn validate(
        &self,
        controller: &AdmissionController,
        review: &Review<'_>,
        object: Option<&Value>,
    ) -> Result<Vec<String>, ApiError> {
        let mut warnings = self.policies.validate(&controller.reader, review, object).await?;
        warnings.extend(self.webhooks.validate(controller, review, object).await?);
        Ok(warnings)
    }
}

/// Policies and their bindings skip admission, so that a faulty policy can always be removed. Webhook configurations
/// are subject to policies but not to webhooks; [`apimachinery::admission_rules`] handles that case.
pub(crate) fn is_exempt(kind: &GroupResource) -> bool {
    kind.group == GROUP && kind.resource.contains("admissionpolic")
}
