//! Evaluates a Job's Pod failure policy, per-index backoff limit and success policy.
//!
//! Source: the Kubernetes documentation of Jobs, "Pod failure policy", "Backoff limit per index" and
//! "Success policy".

use super::decide::index_of;
use super::indexes::IndexSet;
use crate::meta::{annotation, name};
use crate::pods::phase;
use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Pod annotation with the number of earlier failures of its index.
const FAILURE_COUNT_ANNOTATION: &str = "batch.kubernetes.io/job-index-failure-count";

/// The action that the Pod failure policy selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// Count the failure toward the backoff limit.
    Count,
    /// Do not count the failure.
    Ignore,
    /// Fail the Pod's index without retrying it.
    FailIndex,
    /// Fail the Job with this message.
    FailJob(String),
}

/// Returns the action of the first rule that matches a failed Pod.
pub(super) fn failure_action(spec: &JobSpec, pod: &Pod) -> FailureAction {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (index, rule) in rules.enumerate() {
        let Some(cause) = match_rule(rule, pod) else { continue };
        return match rule.action.as_str() {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => FailureAction::FailJob(format!("{cause} matching FailJob rule at index {index}")),
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// Describes the match if the rule matches the Pod.
fn match_rule(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let pod_name = format!("{}/{}", pod.metadata.namespace.as_deref().unwrap_or_default(), name(&pod.metadata));
    if let Some(required) = &rule.on_exit_codes {
        let (container, code) = match_exit_code(required, status)?;
        return Some(format!("Container {container} for pod {pod_name} failed with exit code {code}"));
    }
    let required = rule.on_pod_conditions.as_deref().unwrap_or_default();
    let mut conditions = status.conditions.iter().flatten();
    let found = conditions.find(|condition| {
        required.iter().any(|required| {
            required.type_ == condition.type_ && required.status.as_deref().unwrap_or("True") == condition.status
        })
    });
    found.map(|found| format!("Pod {pod_name} has condition {}", found.type_))
}

/// The first container whose nonzero exit code matches the requirement.
fn match_exit_code<'a>(
    required: &PodFailurePolicyOnExitCodesRequirement,
    status: &'a PodStatus,
) -> Option<(&'a str, i32)> {
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    containers
        .filter(|container| required.container_name.as_ref().is_none_or(|name| *name == container.name))
        .filter_map(|container| {
            let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
            (code != 0).then_some((container.name.as_str(), code))
        })
        .find(|(_, code)| required.values.contains(code) == (required.operator == "In"))
}

/// The failure state of a Job with `backoffLimitPerIndex`.
#[derive(Debug, Default, PartialEq)]
pub(super) struct IndexFailures {
    /// The failure count of each index.
    pub(super) failures: BTreeMap<i32, i32>,
    /// Indexes that have failed permanently.
    pub(super) failed: IndexSet,
}

impl IndexFailures {
    /// Returns `None` without `backoffLimitPerIndex`. `failed_indexes` is the current `status.failedIndexes`.
    pub(super) fn of(spec: &JobSpec, failed_indexes: &str, owned_pods: &[Arc<Pod>]) -> Option<Self> {
        let backoff_limit = spec.backoff_limit_per_index?;
        let (mut state, mut newly_failed) = (Self::default(), Vec::new());
        for pod in owned_pods.iter().filter(|pod| phase(pod) == "Failed") {
            let Some(index) = index_of(pod) else { continue };
            let action = failure_action(spec, pod);
            let earlier_failures: i32 =
                annotation(&pod.metadata, FAILURE_COUNT_ANNOTATION).and_then(|count| count.parse().ok()).unwrap_or(0);
            let failures = earlier_failures.saturating_add(i32::from(action != FailureAction::Ignore));
            let highest_count = state.failures.entry(index).or_insert(0);
            *highest_count = failures.max(*highest_count);
            if action == FailureAction::FailIndex || failures > backoff_limit {
                newly_failed.push(index);
            }
        }
        let completions = spec.completions.unwrap_or(0);
        state.failed =
            IndexSet::parse(failed_indexes, completions).union(&IndexSet::of(newly_failed.into_iter(), completions));
        Some(state)
    }

    /// The reason and message if the failed indexes fail the Job.
    pub(super) fn failure(&self, spec: &JobSpec, succeeded: &IndexSet) -> Option<(&'static str, &'static str)> {
        let failed = self.failed.len();
        if spec.max_failed_indexes.is_some_and(|max| failed > max) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(("MaxFailedIndexesExceeded", message));
        }
        let all_finished = failed.saturating_add(succeeded.len()) >= spec.completions.unwrap_or(0);
        (failed > 0 && all_finished).then_some(("FailedIndexes", "Job has failed indexes"))
    }

    /// Annotates a Pod with the failure count of its index.
    pub(super) fn annotate(&self, pod: &mut Pod, index: i32) {
        let failures = self.failures.get(&index).copied().unwrap_or(0);
        pod.metadata
            .annotations
            .get_or_insert_default()
            .insert(FAILURE_COUNT_ANNOTATION.to_owned(), failures.to_string());
    }
}

/// Returns a message if a rule of the success policy matches.
pub(super) fn match_success_policy(spec: &JobSpec, succeeded: &IndexSet) -> Option<String> {
    let rules = &spec.success_policy.as_ref()?.rules;
    let index = rules.iter().position(|rule| {
        let Some(required) = &rule.succeeded_indexes else {
            return rule.succeeded_count.is_some_and(|min| succeeded.len() >= min);
        };
        let required = IndexSet::parse(required, spec.completions.unwrap_or(0));
        let count = required.common_len(succeeded);
        !required.is_empty() && rule.succeeded_count.map_or(count == required.len(), |min| count >= min)
    })?;
    (!succeeded.is_empty()).then(|| format!("Matched rules at index {index}"))
}
