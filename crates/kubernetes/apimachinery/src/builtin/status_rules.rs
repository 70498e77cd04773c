//! Validates the status of built-in kinds. Clients write it, so it is input like the spec.
//!
//! The schema has already checked types and formats. A rule that also involves a write to the spec, such as that of a
//! CRD's stored versions, is part of the kind's [`Rules`](crate::definition::Rules) instead. Every rule takes time linear
//! in the size of the object.

mod cluster;
mod conditions;
mod job;
mod pod;
mod repair;
mod resource_claim;
#[cfg(test)]
mod tests;
mod workloads;

pub use pod::validate_container_restarts;
pub use repair::repair_status;

use super::common::errors::{Errors, MAX_ERRORS};
use super::groups::apiextensions;
use crate::definition::GroupVersionKind;
use crate::status::FieldError;
use serde_json::Value;

/// Checks the status of `new`, and its change from `old`.
type StatusRule = fn(errors: &mut Errors, new: &Value, old: Option<&Value>);

fn rule_of(kind: &GroupVersionKind) -> Option<StatusRule> {
    Some(match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Namespace") => cluster::namespace,
        ("", "Node") => cluster::node,
        ("", "PersistentVolumeClaim") => cluster::volume_claim,
        ("", "Pod") => pod::validate,
        ("", "ReplicationController") | ("apps", "ReplicaSet") => workloads::replica_set,
        ("", "Service") | ("networking.k8s.io", "Ingress") => cluster::load_balancer,
        ("admissionregistration.k8s.io", "ValidatingAdmissionPolicy") => cluster::admission_policy,
        ("apiextensions.k8s.io", "CustomResourceDefinition") => apiextensions::validate_accepted_names,
        ("apiregistration.k8s.io", "APIService") => conditions::api_service,
        ("apps", "DaemonSet") => workloads::daemon_set,
        ("apps", "Deployment") => workloads::deployment,
        ("apps", "StatefulSet") => workloads::stateful_set,
        ("batch", "Job") => job::validate,
        ("flowcontrol.apiserver.k8s.io", "FlowSchema" | "PriorityLevelConfiguration") => conditions::flow_control,
        ("policy", "PodDisruptionBudget") => workloads::disruption_budget,
        ("resource.k8s.io", "ResourceClaim") => resource_claim::validate,
        ("storage.k8s.io", "VolumeAttachment") => cluster::volume_attachment,
        _ => return None,
    })
}

/// Whether [`validate_status`] and [`repair_status`] have any effect on this built-in kind.
pub fn has_status_rules(kind: &GroupVersionKind) -> bool {
    rule_of(kind).is_some()
}

/// Validates the status of an object of a built-in kind. `old` is the stored object on update.
///
/// Errors that `old` already has are not reported (ratcheting), so a stored object stays writable.
pub fn validate_status(kind: &GroupVersionKind, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let is_unchanged = old.is_some_and(|old| old["status"] == new["status"]);
    let Some(rule) = rule_of(kind).filter(|_| !is_unchanged) else { return Vec::new() };
    let mut errors = violations(rule, new, old);
    // A truncated list could hide a new error behind old ones.
    let Some(old) = old.filter(|_| (1..MAX_ERRORS).contains(&errors.len())) else { return errors };
    // A patch can reorder a list, so indexes are ignored. Each old error excuses one new error.
    let mut old_errors: Vec<FieldError> = violations(rule, old, None).iter().map(without_indexes).collect();
    errors.retain(|error| {
        let error = without_indexes(error);
        let position = old_errors.iter().position(|old_error| *old_error == error);
        position.map(|position| old_errors.swap_remove(position)).is_none()
    });
    errors
}

fn violations(rule: StatusRule, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    rule(&mut errors, new, old);
    errors.finish()
}

fn without_indexes(error: &FieldError) -> FieldError {
    FieldError { field: error.field.replace(|character: char| character.is_ascii_digit(), ""), ..error.clone() }
}
