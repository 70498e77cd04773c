//! Completes the status conditions of Services and CRDs.
//!
//! Kubernetes does not validate these conditions, although their schemas have required fields. The missing fields are
//! filled in, so that typed clients can still decode the objects.

use crate::registry::Strategy;
use crate::storage::{Part, meta};
use apimachinery::definition::GroupResource;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct StatusConditions;

impl Strategy for StatusConditions {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        matches!(
            (&*resource.group, &*resource.resource),
            ("", "services") | ("apiextensions.k8s.io", "customresourcedefinitions")
        )
    }

    fn mutate_update(&self, _part: Part, _old: &Value, new: &mut Value) {
        let is_service = new["kind"] == "Service";
        let required_strings: &[&str] =
            if is_service { &["type", "status", "reason", "message"] } else { &["type", "status"] };
        let conditions = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten();
        for condition in conditions.filter(|condition| condition.is_object()) {
            for field in required_strings {
                if condition[field].is_null() {
                    condition[field] = "".into();
                }
            }
            if is_service && condition["lastTransitionTime"].is_null() {
                condition["lastTransitionTime"] = meta::rfc3339(meta::now()).into();
            }
        }
    }
}
