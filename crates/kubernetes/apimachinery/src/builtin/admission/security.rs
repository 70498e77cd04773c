//! Pod Security Admission: checks Pods against the Pod Security Standards level of their namespace. Source: the
//! Kubernetes documentation and the `pod-security-admission` library, whose checks and messages this matches.

mod baseline;
mod policy;
mod restricted;
mod spec;

pub use policy::{Level, LevelVersion, Policy, Version};

use crate::builtin::common::value::{is_set, items_by_name, list_field, str_field};
use crate::definition::GroupResource;
use serde_json::Value;
use spec::{Violation, pod_metadata_and_spec};
use std::collections::BTreeMap;

/// One control of the standards, for a range of versions.
struct Rule {
    /// Identifier; violations are reported in this order.
    id: &'static str,
    /// The Kubernetes minor versions to which the rule applies.
    versions: std::ops::RangeInclusive<u32>,
    /// The baseline rule that this rule replaces.
    overrides: Option<&'static str>,
    /// Checks a Pod's metadata and spec.
    check: fn(&Value, &Value) -> Option<Violation>,
}

/// Upper version bound of a rule that still applies.
const LATEST: u32 = u32::MAX;

const fn rule(
    id: &'static str,
    versions: std::ops::RangeInclusive<u32>,
    check: fn(&Value, &Value) -> Option<Violation>,
) -> Rule {
    Rule { id, versions, overrides: None, check }
}

/// Returns the Pod's violations in reporting order.
fn violations(standard: LevelVersion, metadata: &Value, spec: &Value) -> Vec<Violation> {
    let minor = standard.version.minor();
    let applicable = |rules: &'static [Rule]| rules.iter().filter(move |rule| rule.versions.contains(&minor));
    match standard.level {
        Level::Privileged => Vec::new(),
        Level::Baseline => applicable(&baseline::RULES).filter_map(|rule| (rule.check)(metadata, spec)).collect(),
        Level::Restricted => {
            let overridden: Vec<_> = applicable(&restricted::RULES).filter_map(|rule| rule.overrides).collect();
            let baseline = applicable(&baseline::RULES).filter(|rule| !overridden.contains(&rule.id));
            baseline.chain(applicable(&restricted::RULES)).filter_map(|rule| (rule.check)(metadata, spec)).collect()
        }
    }
}

/// Formats the Pod's violations, or returns `None` if it has none.
fn violation_message(standard: LevelVersion, metadata: &Value, spec: &Value) -> Option<String> {
    let details: Vec<_> = violations(standard, metadata, spec)
        .into_iter()
        .map(|Violation { reason, detail }| if detail.is_empty() { reason } else { format!("{reason} ({detail})") })
        .collect();
    (!details.is_empty()).then(|| details.join(", "))
}

/// The result of evaluating a Pod or Pod template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The rejection message, if the `enforce` level is violated.
    pub forbidden: Option<String>,
    /// The client warning, if the `warn` level is violated.
    pub warning: Option<String>,
    /// The audit annotation, if the `audit` level is violated.
    pub audit: Option<String>,
}

/// Whether the kind is Pod or contains a Pod template.
pub fn applies_to(kind: &GroupResource) -> bool {
    match kind.group.as_str() {
        "" => matches!(kind.resource.as_str(), "pods" | "podtemplates" | "replicationcontrollers"),
        "apps" => matches!(kind.resource.as_str(), "daemonsets" | "deployments" | "replicasets" | "statefulsets"),
        "batch" => matches!(kind.resource.as_str(), "cronjobs" | "jobs"),
        _ => false,
    }
}

/// Evaluates an object against its namespace's policy. Only Pods are rejected; workloads get warnings.
pub fn evaluate(namespace: &Value, kind: &GroupResource, object: &Value) -> Verdict {
    let (policy, _) = Policy::of(namespace);
    let is_pod = kind.resource == "pods";
    if policy.warn.is_privileged() && policy.audit.is_privileged() && (!is_pod || policy.enforce.is_privileged()) {
        return Verdict::default();
    }
    let Some((metadata, spec)) = pod_metadata_and_spec(kind, object) else {
        return Verdict::default();
    };
    let violation_message =
        |standard: LevelVersion| violation_message(standard, metadata, spec).map(|details| (standard, details));
    let forbidden = violation_message(policy.enforce).filter(|_| is_pod);
    let forbidden = forbidden.map(|(standard, details)| format!("violates PodSecurity \"{standard}\": {details}"));
    let would_violate = |details: Option<(LevelVersion, String)>| {
        details.map(|(standard, details)| format!("would violate PodSecurity \"{standard}\": {details}"))
    };
    let warning = if forbidden.is_none() { would_violate(violation_message(policy.warn)) } else { None };
    Verdict { warning, audit: would_violate(violation_message(policy.audit)), forbidden }
}

/// Whether a Pod update needs re-evaluation, because it changes an image or adds a container.
pub fn is_significant_update(new: &Value, old: &Value) -> bool {
    ["initContainers", "containers", "ephemeralContainers"].iter().any(|field| {
        let old_containers = items_by_name(list_field(&old["spec"], field));
        list_field(&new["spec"], field).iter().any(|container| {
            old_containers
                .get(str_field(container, "name"))
                .is_none_or(|previous| str_field(previous, "image") != str_field(container, "image"))
        })
    })
}

/// Maximum number of existing Pods checked when a namespace's policy is tightened.
pub const MAX_PODS: usize = 3000;

/// Whether a namespace update may tighten the `enforce` level, so that existing Pods must be checked.
pub fn tightens(new: &Value, old: &Value) -> bool {
    let (new, old) = (Policy::of(new).0.enforce, Policy::of(old).0.enforce);
    new != old && !new.is_privileged() && !(new.version == old.version && new.level <= old.level)
}

/// Returns warnings for existing Pods that violate the new level. `total_pods` also counts those not in `pods`.
pub fn check_existing_pods(namespace: &Value, pods: &[Value], total_pods: usize) -> Vec<String> {
    let standard = Policy::of(namespace).0.enforce;
    // Maps each set of violations to the first Pod name and the Pod count.
    let mut by_reasons = BTreeMap::<String, (&str, usize)>::new();
    for pod in pods {
        let reasons: Vec<_> = violations(standard, &pod["metadata"], &pod["spec"])
            .into_iter()
            .map(|violation| violation.reason)
            .collect();
        if reasons.is_empty() {
            continue;
        }
        let name = str_field(&pod["metadata"], "name");
        let (first_pod, count) = by_reasons.entry(reasons.join(", ")).or_insert((name, 0));
        *first_pod = name.min(first_pod);
        *count += 1;
    }
    let mut warnings = Vec::new();
    if pods.len() < total_pods {
        let checked_count = pods.len();
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {checked_count} of {total_pods} existing pods"
        ));
    }
    if !by_reasons.is_empty() {
        let name = str_field(&namespace["metadata"], "name");
        warnings.push(format!(
            "existing pods in namespace {name:?} violate the new PodSecurity enforce level \"{standard}\""
        ));
    }
    let mut details: Vec<_> = by_reasons
        .into_iter()
        .map(|(reasons, (first_pod, count))| match count {
            1 => format!("{first_pod}: {reasons}"),
            2 => format!("{first_pod} (and 1 other pod): {reasons}"),
            _ => format!("{first_pod} (and {} other pods): {reasons}", count - 1),
        })
        .collect();
    details.sort_unstable();
    warnings.extend(details);
    warnings
}

/// Whether the Pod runs in its own user namespace.
fn uses_user_namespace(spec: &Value) -> bool {
    is_set(spec, "hostUsers") && spec["hostUsers"] == false
}

#[cfg(test)]
mod tests;
