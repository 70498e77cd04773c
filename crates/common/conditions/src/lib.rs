//! Reads and sets Kubernetes status conditions, typed or as JSON.
//!
//! A list has one condition of each type, and `lastTransitionTime` changes only when the status does. The caller builds
//! the whole condition with the current time, and so decides on `observedGeneration` and on omitted fields.
//!
//! ```
//! # fn example(list: &mut Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition>, now: k8s_openapi::jiff::Timestamp) {
//! conditions::set(list, conditions::new("Ready", conditions::status(false), "Booting", "", now));
//! assert!(conditions::find_with_status(list, "Ready", "False").is_some());
//! # }
//! ```

use k8s_openapi::api::{apps, autoscaling, batch, core};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

/// The fields that the conditions of all kinds have.
pub trait Condition {
    /// Returns the `type` field.
    fn type_(&self) -> &str;
    /// Returns the `status` field.
    fn status(&self) -> &str;
    /// Copies `lastTransitionTime` from `other`, even if it is unset there.
    fn copy_transition_time(&mut self, other: &Self);
}

macro_rules! impl_condition {
    ($($condition:ty),*) => {$(
        impl Condition for $condition {
            fn type_(&self) -> &str {
                &self.type_
            }

            fn status(&self) -> &str {
                &self.status
            }

            fn copy_transition_time(&mut self, other: &Self) {
                self.last_transition_time.clone_from(&other.last_transition_time);
            }
        }
    )*};
}

impl_condition!(
    meta::Condition,
    apps::v1::DeploymentCondition,
    apps::v1::ReplicaSetCondition,
    autoscaling::v2::HorizontalPodAutoscalerCondition,
    batch::v1::JobCondition,
    core::v1::NamespaceCondition,
    core::v1::PodCondition
);

impl Condition for Value {
    fn type_(&self) -> &str {
        self["type"].as_str().unwrap_or_default()
    }

    fn status(&self) -> &str {
        self["status"].as_str().unwrap_or_default()
    }

    fn copy_transition_time(&mut self, other: &Self) {
        if let Some(fields) = self.as_object_mut() {
            fields.insert("lastTransitionTime".to_owned(), other["lastTransitionTime"].clone());
        }
    }
}

/// Returns `True` or `False`.
pub fn status(is_true: bool) -> &'static str {
    if is_true { "True" } else { "False" }
}

/// Builds a standard condition without `observedGeneration`.
pub fn new(type_: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> meta::Condition {
    meta::Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: meta::Time(now),
        observed_generation: None,
    }
}

/// Returns the `conditions` of a JSON status, which are empty if the field is not a list.
pub fn of_status(status: &Value) -> &[Value] {
    status["conditions"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the condition of a type.
pub fn find<'a, C: Condition>(list: &'a [C], type_: &str) -> Option<&'a C> {
    list.iter().find(|condition| condition.type_() == type_)
}

/// Returns the condition that has this type and this status.
pub fn find_with_status<'a, C: Condition>(list: &'a [C], type_: &str, status: &str) -> Option<&'a C> {
    list.iter().find(|condition| condition.type_() == type_ && condition.status() == status)
}

/// Gives `condition` the transition time that it has in `old`, unless its status has changed.
pub fn keep_transition_time<C: Condition>(condition: &mut C, old: &[C]) {
    if let Some(unchanged) = find_with_status(old, condition.type_(), condition.status()) {
        condition.copy_transition_time(unchanged);
    }
}

/// Replaces the condition of the same type in place, or appends `condition`, and returns the list's entry. The
/// transition time is kept unless the status changes.
pub fn set<C: Condition>(list: &mut Vec<C>, mut condition: C) -> &mut C {
    let index = list.iter().position(|existing| existing.type_() == condition.type_()).unwrap_or(list.len());
    match list.get_mut(index) {
        Some(existing) => {
            keep_transition_time(&mut condition, std::slice::from_ref(existing));
            *existing = condition;
        }
        None => list.push(condition),
    }
    &mut list[index]
}

/// Removes the conditions of the same type, and appends `condition` with its own transition time.
pub fn set_last<C: Condition>(list: &mut Vec<C>, condition: C) {
    list.retain(|existing| existing.type_() != condition.type_());
    list.push(condition);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_transition_time_changes_only_with_the_status() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut list = vec![new("Ready", "False", "A", "", at(1))];
        set(&mut list, new("Synced", "True", "B", "", at(2)));
        set(&mut list, new("Ready", "False", "C", "", at(3)));
        assert_eq!(list, [new("Ready", "False", "C", "", at(1)), new("Synced", "True", "B", "", at(2))]);
        set(&mut list, new("Ready", "True", "D", "", at(4)));
        assert_eq!(list[0], new("Ready", "True", "D", "", at(4)));
        set_last(&mut list, new("Ready", "True", "E", "", at(5)));
        assert_eq!(list, [new("Synced", "True", "B", "", at(2)), new("Ready", "True", "E", "", at(5))]);
    }

    #[test]
    fn json_conditions_follow_the_same_rule_and_may_be_malformed() {
        let ready = |status, time| json!({"type": "Ready", "status": status, "lastTransitionTime": time});
        let mut list = of_status(&json!({"conditions": [7, ready("True", "1")]})).to_vec();
        assert_eq!(*set(&mut list, ready("True", "2")), ready("True", "1"));
        set(&mut list, ready("False", "3"));
        assert_eq!(list, [json!(7), ready("False", "3")]);
        assert!(of_status(&json!({"conditions": "none"})).is_empty());
    }
}
