//! Resolves a Pod's priority from its PriorityClass. Source: upstream's plugin `Priority`.

use crate::builtin::common::value::{
    bool_field, int_field, is_empty, object_field_mut, set_default_str, set_field, str_field,
};
use serde_json::Value;

/// Used if the Pod has no class, or the class has no `preemptionPolicy`.
const DEFAULT_PREEMPTION_POLICY: &str = "PreemptLowerPriority";

/// Sets a new Pod's priority and preemption policy. `classes` holds the Pod's class, or all classes if it specifies
/// none.
pub(super) fn mutate(pod: &mut Value, classes: &[Value]) -> Result<(), String> {
    let Some(spec) = object_field_mut(pod, "spec") else {
        return Ok(());
    };
    let class_name = str_field(spec, "priorityClassName").to_owned();
    let class = if class_name.is_empty() {
        // If several classes are marked as default, the lowest priority wins.
        classes.iter().filter(|class| bool_field(class, "globalDefault")).min_by_key(|class| class_priority(class))
    } else {
        Some(classes.first().ok_or_else(|| format!("no PriorityClass with name {class_name} was found"))?)
    };
    if let Some(class) = class.filter(|_| class_name.is_empty()) {
        set_field(spec, "priorityClassName", str_field(&class["metadata"], "name"));
    }
    let priority = class.map_or(0, class_priority);
    if let Some(requested) = int_field(spec, "priority").filter(|requested| *requested != priority) {
        return Err(format!(
            "the integer value of priority ({requested}) must not be provided in pod spec; \
             priority admission controller computed {priority} from the given PriorityClass name"
        ));
    }
    set_field(spec, "priority", priority);
    let policy = class.map(|class| str_field(class, "preemptionPolicy")).filter(|policy| !policy.is_empty());
    let policy = policy.unwrap_or(DEFAULT_PREEMPTION_POLICY);
    let requested = str_field(spec, "preemptionPolicy");
    if !is_empty(spec, "preemptionPolicy") && requested != policy {
        return Err(format!(
            "the string value of PreemptionPolicy ({requested}) must not be provided in pod spec; \
             priority admission controller computed {policy} from the given PriorityClass name"
        ));
    }
    set_default_str(spec, "preemptionPolicy", policy);
    Ok(())
}

/// Checks a PriorityClass against the existing `classes`.
///
/// # Errors
/// Fails if it would be a second global default.
pub fn check_default(class: &Value, classes: &[Value]) -> Result<(), String> {
    let name = |class: &Value| str_field(&class["metadata"], "name").to_owned();
    let is_other_default =
        |candidate: &&Value| bool_field(candidate, "globalDefault") && name(candidate) != name(class);
    match classes.iter().find(is_other_default).filter(|_| bool_field(class, "globalDefault")) {
        Some(other) => {
            Err(format!("PriorityClass {} is already marked as default. Only one default can exist", name(other)))
        }
        None => Ok(()),
    }
}

fn class_priority(class: &Value) -> i64 {
    int_field(class, "value").unwrap_or(0)
}
