//! What a new Pod gets from its surroundings, and what they forbid it.

use super::{limits, nodes, priority, runtime_class, service_account};
use crate::builtin::value::text;
use serde_json::Value;

/// Names of the objects that decide about a new Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs<'a> {
    /// ServiceAccount in the Pod's namespace.
    pub service_account: Option<&'a str>,
    /// PriorityClass of the cluster; without one, every class has a say.
    pub priority_class: Option<&'a str>,
    /// RuntimeClass of the cluster.
    pub runtime_class: Option<&'a str>,
}

/// What there is around a new Pod.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// The LimitRanges of its namespace.
    pub limit_ranges: Vec<Value>,
    /// The ServiceAccount that it needs, if there is one.
    pub service_account: Option<Value>,
    /// The PriorityClass that it needs, or all when it names none.
    pub priority_classes: Vec<Value>,
    /// The RuntimeClass that it needs, if there is one.
    pub runtime_class: Option<Value>,
}

/// What must be read before a new Pod is admitted.
#[must_use]
pub fn needs(pod: &Value) -> Needs<'_> {
    let named = |field| Some(text(&pod["spec"], field)).filter(|name| !name.is_empty());
    Needs {
        service_account: (!service_account::is_mirror(pod)).then(|| service_account::name(pod)),
        priority_class: named("priorityClassName"),
        runtime_class: named("runtimeClassName"),
    }
}

/// Completes a new Pod, which has its final name and uid, with what its surroundings say.
///
/// # Errors
/// Why the Pod is forbidden.
pub fn complete(pod: &mut Value, around: &Surroundings) -> Result<(), String> {
    limits::complete(pod, &around.limit_ranges);
    service_account::complete(pod, around.service_account.as_ref())?;
    priority::complete(pod, &around.priority_classes)?;
    nodes::tolerate_lost(pod);
    runtime_class::complete(pod, around.runtime_class.as_ref())
}

/// Gives a changed Pod what every Pod has: who writes it anew does not know of it.
pub fn complete_changed(pod: &mut Value) {
    nodes::tolerate_lost(pod);
}

/// Checks a new Pod that is complete, prepared and valid.
///
/// # Errors
/// Why the Pod is forbidden.
pub fn check(pod: &Value, around: &Surroundings) -> Result<(), String> {
    limits::check_pod(pod, None, &around.limit_ranges)?;
    runtime_class::check(pod, around.runtime_class.as_ref())
}
