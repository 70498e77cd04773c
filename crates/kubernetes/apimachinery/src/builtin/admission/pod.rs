//! Runs the admission plugins for Pods.

use super::{limits, nodes, priority, runtime_class, service_account};
use crate::builtin::common::value::str_field;
use serde_json::Value;

/// Names of the objects that Pod admission reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodDependencies<'a> {
    /// ServiceAccount in the Pod's namespace.
    pub service_account: Option<&'a str>,
    /// The PriorityClass. If `None`, all classes are needed to find the default.
    pub priority_class: Option<&'a str>,
    /// The RuntimeClass.
    pub runtime_class: Option<&'a str>,
}

/// The objects that Pod admission plugins read.
#[derive(Clone, Debug, Default)]
pub struct PodAdmissionContext {
    /// The LimitRanges in the Pod's namespace.
    pub limit_ranges: Vec<Value>,
    /// The Pod's ServiceAccount, if it exists.
    pub service_account: Option<Value>,
    /// The Pod's PriorityClass, or all classes if it specifies none.
    pub priority_classes: Vec<Value>,
    /// The Pod's RuntimeClass, if it exists.
    pub runtime_class: Option<Value>,
}

/// Returns the objects that the caller must read to admit `pod`.
pub fn dependencies(pod: &Value) -> PodDependencies<'_> {
    let non_empty_field = |field| Some(str_field(&pod["spec"], field)).filter(|name| !name.is_empty());
    PodDependencies {
        service_account: (!service_account::is_mirror(pod)).then(|| service_account::account_name(pod)),
        priority_class: non_empty_field("priorityClassName"),
        runtime_class: non_empty_field("runtimeClassName"),
    }
}

/// Runs the mutating plugins on a new Pod, which must have its final name and UID.
///
/// # Errors
/// Returns the reason for rejecting the Pod.
pub fn mutate(pod: &mut Value, context: &PodAdmissionContext) -> Result<(), String> {
    limits::check_complexity(pod, &context.limit_ranges)?;
    limits::mutate(pod, &context.limit_ranges);
    service_account::mutate(pod, context.service_account.as_ref())?;
    priority::mutate(pod, &context.priority_classes)?;
    nodes::add_default_tolerations(pod);
    runtime_class::mutate(pod, context.runtime_class.as_ref())
}

/// Restores the default tolerations on update, since a client that replaces the Pod may omit them.
pub fn mutate_update(pod: &mut Value) {
    nodes::add_default_tolerations(pod);
}

/// Runs the validating plugins on a new Pod, after mutation and validation.
///
/// # Errors
/// Returns the reason for rejecting the Pod.
pub fn check(pod: &Value, context: &PodAdmissionContext) -> Result<(), String> {
    limits::check_pod(pod, None, &context.limit_ranges)?;
    runtime_class::check(pod, context.runtime_class.as_ref())
}
