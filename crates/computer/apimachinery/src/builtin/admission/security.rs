//! Pod Security Admission: which of the Pod Security Standards a namespace demands, and whether Pods keep to them.
//! Source: the Kubernetes documentation "Pod Security Admission" and "Pod Security Standards", and upstream's
//! library `pod-security-admission`, whose checks and words these are.

mod baseline;
mod policy;
mod restricted;
mod spec;

pub use policy::{Demand, Level, Policy, Version};

use crate::builtin::value::{is_set, list, text};
use crate::definition::GroupResource;
use serde_json::Value;
use spec::{Violation, pods_of};
use std::collections::BTreeMap;

/// One control of the standards, from one version of them to another.
struct Rule {
    /// Name; it orders what is told.
    id: &'static str,
    /// Minor version that it is first and last part of.
    versions: std::ops::RangeInclusive<u32>,
    /// The control of a lower level that it takes the place of.
    overrides: Option<&'static str>,
    /// What a Pod with this metadata and spec does against it.
    check: fn(&Value, &Value) -> Option<Violation>,
}

/// For a rule that holds to this day.
const NOW: u32 = u32::MAX;

const fn rule(
    id: &'static str,
    versions: std::ops::RangeInclusive<u32>,
    check: fn(&Value, &Value) -> Option<Violation>,
) -> Rule {
    Rule { id, versions, overrides: None, check }
}

/// What a Pod does against a level of the standards, in order.
fn violations(demand: Demand, metadata: &Value, spec: &Value) -> Vec<Violation> {
    let minor = demand.version.minor();
    let held = |rules: &'static [Rule]| rules.iter().filter(move |rule| rule.versions.contains(&minor));
    match demand.level {
        Level::Privileged => Vec::new(),
        Level::Baseline => held(&baseline::RULES).filter_map(|rule| (rule.check)(metadata, spec)).collect(),
        Level::Restricted => {
            let overridden: Vec<_> = held(&restricted::RULES).filter_map(|rule| rule.overrides).collect();
            let baseline = held(&baseline::RULES).filter(|rule| !overridden.contains(&rule.id));
            baseline.chain(held(&restricted::RULES)).filter_map(|rule| (rule.check)(metadata, spec)).collect()
        }
    }
}

/// What a Pod does against a demand, in words; `None` when nothing.
fn complaint(demand: Demand, metadata: &Value, spec: &Value) -> Option<String> {
    let told: Vec<_> = violations(demand, metadata, spec)
        .into_iter()
        .map(|Violation { reason, detail }| if detail.is_empty() { reason } else { format!("{reason} ({detail})") })
        .collect();
    (!told.is_empty()).then(|| told.join(", "))
}

/// What is made of an object with a Pod in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Why it is forbidden.
    pub forbidden: Option<String>,
    /// What the client is warned of.
    pub warning: Option<String>,
    /// What is noted about the request.
    pub audit: Option<String>,
}

/// Whether objects of a kind are or have Pods that the standards are for.
#[must_use]
pub fn concerns(kind: &GroupResource) -> bool {
    match kind.group.as_str() {
        "" => matches!(kind.resource.as_str(), "pods" | "podtemplates" | "replicationcontrollers"),
        "apps" => matches!(kind.resource.as_str(), "daemonsets" | "deployments" | "replicasets" | "statefulsets"),
        "batch" => matches!(kind.resource.as_str(), "cronjobs" | "jobs"),
        _ => false,
    }
}

/// Judges an object in a namespace: Pods are refused, what makes Pods is warned of.
#[must_use]
pub fn judge(namespace: &Value, kind: &GroupResource, object: &Value) -> Verdict {
    let (policy, _) = Policy::of(namespace);
    let is_pod = kind.resource == "pods";
    if policy.warn.is_open() && policy.audit.is_open() && (!is_pod || policy.enforce.is_open()) {
        return Verdict::default();
    }
    let Some((metadata, spec)) = pods_of(kind, object) else {
        return Verdict::default();
    };
    let complaint = |demand: Demand| complaint(demand, metadata, spec).map(|told| (demand, told));
    let forbidden = complaint(policy.enforce).filter(|_| is_pod);
    let forbidden = forbidden.map(|(demand, told)| format!("violates PodSecurity \"{demand}\": {told}"));
    let would = |told: Option<(Demand, String)>| {
        told.map(|(demand, told)| format!("would violate PodSecurity \"{demand}\": {told}"))
    };
    let warning = if forbidden.is_none() { would(complaint(policy.warn)) } else { None };
    Verdict { warning, audit: would(complaint(policy.audit)), forbidden }
}

/// Whether an update of a Pod changes what the standards look at: of what can change, images and what is added.
#[must_use]
pub fn matters(new: &Value, old: &Value) -> bool {
    ["initContainers", "containers", "ephemeralContainers"].iter().any(|containers| {
        let before = list(&old["spec"], containers);
        list(&new["spec"], containers).iter().any(|container| {
            let is = |known: &&Value| text(known, "name") == text(container, "name");
            before.iter().find(is).is_none_or(|known| text(known, "image") != text(container, "image"))
        })
    })
}

/// Most Pods that are looked at when a namespace begins to demand more.
pub const MAX_PODS: usize = 3000;

/// Whether the Pods of a namespace must be looked at, as it demands more of them than before.
#[must_use]
pub fn tightens(new: &Value, old: &Value) -> bool {
    let (new, old) = (Policy::of(new).0.enforce, Policy::of(old).0.enforce);
    new != old && !new.is_open() && !(new.version == old.version && new.level <= old.level)
}

/// Warnings about the Pods of a namespace that would not be let in any more, of whom there are `all`.
#[must_use]
pub fn review(namespace: &Value, pods: &[Value], all: usize) -> Vec<String> {
    let demand = Policy::of(namespace).0.enforce;
    // The first Pod and the count, by what they do.
    let mut alike = BTreeMap::<String, (&str, usize)>::new();
    for pod in pods {
        let reasons: Vec<_> =
            violations(demand, &pod["metadata"], &pod["spec"]).into_iter().map(|found| found.reason).collect();
        if reasons.is_empty() {
            continue;
        }
        let name = text(&pod["metadata"], "name");
        let (first, count) = alike.entry(reasons.join(", ")).or_insert((name, 0));
        *first = name.min(first);
        *count += 1;
    }
    let mut warnings = Vec::new();
    if pods.len() < all {
        let checked = pods.len();
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {checked} of {all} existing pods"
        ));
    }
    if !alike.is_empty() {
        let name = text(&namespace["metadata"], "name");
        warnings.push(format!(
            "existing pods in namespace {name:?} violate the new PodSecurity enforce level \"{demand}\""
        ));
    }
    let mut told: Vec<_> = alike
        .into_iter()
        .map(|(reasons, (first, count))| match count {
            1 => format!("{first}: {reasons}"),
            2 => format!("{first} (and 1 other pod): {reasons}"),
            _ => format!("{first} (and {} other pods): {reasons}", count - 1),
        })
        .collect();
    told.sort_unstable();
    warnings.extend(told);
    warnings
}

/// Whether a Pod has its own users, who are nobody on its node.
fn has_own_users(spec: &Value) -> bool {
    is_set(spec, "hostUsers") && spec["hostUsers"] == false
}

#[cfg(test)]
mod tests;
