//! What validating policies have written down of a request, under the keys that a Kubernetes API server uses.

use super::policy::Binding;
use super::validation::Violation;
use crate::audit::Notes;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

const FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";

/// What all policies found out about one write.
#[derive(Debug, Default)]
pub(super) struct Noted {
    failures: Vec<Failure>,
    /// What the expressions of each key made, each text once.
    annotations: BTreeMap<String, Vec<String>>,
}

/// A violation, in the order of fields that is usual.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Failure {
    message: String,
    policy: String,
    binding: String,
    expression_index: usize,
    validation_actions: Value,
}

impl Noted {
    /// Notes a violation for a binding that wants it.
    pub(super) fn failure(&mut self, policy: &str, binding: &Binding, violation: &Violation) {
        self.failures.push(Failure {
            message: violation.message.clone(),
            policy: policy.to_owned(),
            binding: binding.name.clone(),
            expression_index: violation.index,
            validation_actions: binding.actions.clone(),
        });
    }

    /// Notes what an audit annotation of a policy is.
    pub(super) fn annotation(&mut self, policy: &str, key: &str, text: String) {
        let known = self.annotations.entry(format!("{policy}/{key}")).or_default();
        if !known.contains(&text) {
            known.push(text);
        }
    }

    /// Adds all of it to the notes about the request.
    pub(super) fn add_to(self, notes: &Notes) {
        if !self.failures.is_empty() {
            // Texts and numbers always have a JSON form.
            notes.add(FAILURES, || serde_json::to_string(&self.failures).unwrap_or_default());
        }
        for (key, texts) in self.annotations {
            notes.add(&key, || texts.join(", "));
        }
    }
}
