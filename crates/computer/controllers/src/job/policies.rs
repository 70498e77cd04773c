//! What a Job's policies make of Pods that failed and of indexes that are done. Without I/O.
//!
//! Source: the Kubernetes documentation of Jobs, "Pod failure policy", "Backoff limit per index" and
//! "Success policy".

use super::decide::index_of;
use super::indexes;
use crate::meta::{annotation, name};
use crate::pods::phase;
use k8s_openapi::api::batch::v1::{JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// On a Pod of an index: how often those before it failed.
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";

/// What a failed Pod means for its Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// One more failure.
    Counts,
    /// As if it had not been.
    Ignored,
    /// Its index is not tried again.
    FailsIndex,
    /// The Job has failed, and why.
    FailsJob(String),
}

/// Judges a failed Pod: the first rule that is about it decides.
pub(super) fn judge(spec: &JobSpec, pod: &Pod) -> Verdict {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (at, rule) in rules.enumerate() {
        let Some(why) = matches(rule, pod) else { continue };
        return match rule.action.as_str() {
            "Ignore" => Verdict::Ignored,
            "FailIndex" => Verdict::FailsIndex,
            "FailJob" => Verdict::FailsJob(format!("{why} matching FailJob rule at index {at}")),
            _ => Verdict::Counts,
        };
    }
    Verdict::Counts
}

/// What of a Pod a rule is about, if it is.
fn matches(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let of = format!("{}/{}", pod.metadata.namespace.as_deref().unwrap_or_default(), name(&pod.metadata));
    if let Some(wanted) = &rule.on_exit_codes {
        let (container, code) = exited(wanted, status)?;
        return Some(format!("Container {container} for pod {of} failed with exit code {code}"));
    }
    let wanted = rule.on_pod_conditions.as_deref().unwrap_or_default();
    let mut conditions = status.conditions.iter().flatten();
    let found = conditions.find(|condition| {
        wanted.iter().any(|wanted| {
            wanted.type_ == condition.type_ && wanted.status.as_deref().unwrap_or("True") == condition.status
        })
    });
    found.map(|found| format!("Pod {of} has condition {}", found.type_))
}

/// The first container that ended with a code that is asked for.
fn exited<'a>(wanted: &PodFailurePolicyOnExitCodesRequirement, status: &'a PodStatus) -> Option<(&'a str, i32)> {
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    all.filter(|container| wanted.container_name.as_ref().is_none_or(|name| *name == container.name))
        .filter_map(|container| {
            let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
            (code != 0).then_some((container.name.as_str(), code))
        })
        .find(|(_, code)| wanted.values.contains(code) == (wanted.operator == "In"))
}

/// The failures of the indexes of a Job, where each index has a limit of its own.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PerIndex {
    /// How often each index that did fail has failed.
    pub(super) failures: BTreeMap<i32, i32>,
    /// Those that are not tried again.
    pub(super) failed: BTreeSet<i32>,
}

impl PerIndex {
    /// `None` when the indexes have no limit of their own. What has failed for good stays so.
    pub(super) fn of(spec: &JobSpec, known: &str, owned: &[Arc<Pod>]) -> Option<Self> {
        let limit = spec.backoff_limit_per_index?;
        let mut this = Self { failed: indexes::parse(known, spec.completions.unwrap_or(0)), ..Self::default() };
        for pod in owned.iter().filter(|pod| phase(pod) == "Failed") {
            let Some(index) = index_of(pod) else { continue };
            let verdict = judge(spec, pod);
            let before: i32 = annotation(&pod.metadata, FAILURES).and_then(|count| count.parse().ok()).unwrap_or(0);
            let failures = before.saturating_add(i32::from(verdict != Verdict::Ignored));
            let all = this.failures.entry(index).or_insert(0);
            *all = failures.max(*all);
            if verdict == Verdict::FailsIndex || failures > limit {
                this.failed.insert(index);
            }
        }
        Some(this)
    }

    /// Why the Job fails for its indexes, if it does.
    pub(super) fn failure(&self, spec: &JobSpec, succeeded: &BTreeSet<i32>) -> Option<(&'static str, &'static str)> {
        let count = |set: &BTreeSet<i32>| i32::try_from(set.len()).unwrap_or(i32::MAX);
        let failed = count(&self.failed);
        if spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(("MaxFailedIndexesExceeded", message));
        }
        let over = failed.saturating_add(count(succeeded)) >= spec.completions.unwrap_or(0);
        (failed > 0 && over).then_some(("FailedIndexes", "Job has failed indexes"))
    }

    /// Has a Pod say how often its index has failed.
    pub(super) fn annotate(&self, pod: &mut Pod, index: i32) {
        let failures = self.failures.get(&index).copied().unwrap_or(0);
        pod.metadata.annotations.get_or_insert_default().insert(FAILURES.to_owned(), failures.to_string());
    }
}

/// Which rule says that enough indexes have succeeded, if one does.
pub(super) fn is_enough(spec: &JobSpec, succeeded: &BTreeSet<i32>) -> Option<String> {
    let rules = &spec.success_policy.as_ref()?.rules;
    let enough = rules.iter().position(|rule| {
        let Some(wanted) = &rule.succeeded_indexes else {
            return rule.succeeded_count.is_some_and(|least| enough(succeeded.len(), least));
        };
        let wanted = indexes::parse(wanted, spec.completions.unwrap_or(0));
        let have = wanted.intersection(succeeded).count();
        !wanted.is_empty() && rule.succeeded_count.map_or(have == wanted.len(), |least| enough(have, least))
    })?;
    (!succeeded.is_empty()).then(|| format!("Matched rules at index {enough}"))
}

fn enough(have: usize, least: i32) -> bool {
    i32::try_from(have).unwrap_or(i32::MAX) >= least
}
