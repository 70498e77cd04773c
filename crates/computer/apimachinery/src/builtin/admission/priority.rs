//! Resolves a Pod's priority from its PriorityClass. Source: upstream's plugin `Priority`.

use crate::builtin::common::value::{default_text, existing, flag, int, is_empty, set, text};
use serde_json::Value;

/// Used if the Pod has no class, or the class has no `preemptionPolicy`.
const DEFAULT_PREEMPTION_POLICY: &str = "PreemptLowerPriority";

/// Sets a new Pod's priority and preemption policy. `classes` holds the Pod's class, or all classes if it specifies
/// none.
pub(super) fn mutate(pod: &mut Value, classes: &[Value]) -> Result<(), String> {
    let Some(spec) = existing(pod, "spec") else {
        return Ok(());
    };
    let class_name = text(spec, "priorityClassName").to_owned();
    let class = if class_name.is_empty() {
        // If several classes are marked as default, the lowest priority wins.
        classes.iter().filter(|class| flag(class, "globalDefault")).min_by_key(|class| value(class))
    } else {
        Some(classes.first().ok_or_else(|| format!("no PriorityClass with name {class_name} was found"))?)
    };
    if let Some(class) = class.filter(|_| class_name.is_empty()) {
        set(spec, "priorityClassName", text(&class["metadata"], "name"));
    }
    let value = class.map_or(0, value);
    if let Some(given) = int(spec, "priority").filter(|given| *given != value) {
        return Err(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; \
             priority admission controller computed {value} from the given PriorityClass name"
        ));
    }
    set(spec, "priority", value);
    let policy = class.map(|class| text(class, "preemptionPolicy")).filter(|policy| !policy.is_empty());
    let policy = policy.unwrap_or(DEFAULT_PREEMPTION_POLICY);
    let given = text(spec, "preemptionPolicy");
    if !is_empty(spec, "preemptionPolicy") && given != policy {
        return Err(format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; \
             priority admission controller computed {policy} from the given PriorityClass name"
        ));
    }
    default_text(spec, "preemptionPolicy", policy);
    Ok(())
}

/// Checks a PriorityClass against the existing `classes`.
///
/// # Errors
/// Fails if it would be a second global default.
pub fn check_default(class: &Value, classes: &[Value]) -> Result<(), String> {
    let name = |class: &Value| text(&class["metadata"], "name").to_owned();
    let other = |candidate: &&Value| flag(candidate, "globalDefault") && name(candidate) != name(class);
    match classes.iter().find(other).filter(|_| flag(class, "globalDefault")) {
        Some(other) => {
            Err(format!("PriorityClass {} is already marked as default. Only one default can exist", name(other)))
        }
        None => Ok(()),
    }
}

fn value(class: &Value) -> i64 {
    int(class, "value").unwrap_or(0)
}
