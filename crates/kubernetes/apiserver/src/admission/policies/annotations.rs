//! Audit annotations of validating policies, with the same keys as kube-apiserver.

use super::policy::Binding;
use super::validation::Violation;
use crate::request::AuditAnnotations;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

const VALIDATION_FAILURE_KEY: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Collects the annotations of all policies for one request.
#[derive(Debug, Default)]
pub(super) struct PolicyAnnotations {
    failures: Vec<Failure>,
    /// The distinct values for each key.
    annotations: BTreeMap<String, Vec<String>>,
}

/// One entry of the `validation_failure` annotation. The field order matches kube-apiserver.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Failure {
    message: String,
    policy: String,
    binding: String,
    expression_index: usize,
    validation_actions: Value,
}

impl PolicyAnnotations {
    /// Records a violation for a binding with the `Audit` action.
    pub(super) fn record_failure(&mut self, policy: &str, binding: &Binding, violation: &Violation) {
        self.failures.push(Failure {
            message: violation.message.clone(),
            policy: policy.to_owned(),
            binding: binding.name.clone(),
            expression_index: violation.index,
            validation_actions: binding.actions.clone(),
        });
    }

    /// Records the value of one of a policy's `auditAnnotations`.
    pub(super) fn record_annotation(&mut self, policy: &str, key: &str, value: String) {
        let values = self.annotations.entry(format!("{policy}/{key}")).or_default();
        if !values.contains(&value) {
            values.push(value);
        }
    }

    /// Adds the collected annotations to the request's audit event.
    pub(super) fn add_to(self, annotations: &AuditAnnotations) {
        if !self.failures.is_empty() {
            // Serializing strings and numbers cannot fail.
            annotations.add(VALIDATION_FAILURE_KEY, || serde_json::to_string(&self.failures).unwrap_or_default());
        }
        for (key, values) in self.annotations {
            annotations.add(&key, || values.join(", "));
        }
    }
}
