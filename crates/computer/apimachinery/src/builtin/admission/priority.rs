//! The number that a Pod's PriorityClass stands for. Source: upstream's plugin `Priority`.

use crate::builtin::value::{default_text, existing, flag, int, is_empty, set, text};
use serde_json::Value;

/// What a class, or no class, says of preemption unless it says something else.
const PREEMPT: &str = "PreemptLowerPriority";

/// Gives a new Pod the priority of its class: `classes` is the one that it names, or all of them.
pub(super) fn complete(pod: &mut Value, classes: &[Value]) -> Result<(), String> {
    let Some(spec) = existing(pod, "spec") else {
        return Ok(());
    };
    let named = text(spec, "priorityClassName").to_owned();
    let class = if named.is_empty() {
        // There should be one; of several, the lowest counts.
        classes.iter().filter(|class| flag(class, "globalDefault")).min_by_key(|class| value(class))
    } else {
        Some(classes.first().ok_or_else(|| format!("no PriorityClass with name {named} was found"))?)
    };
    if let Some(class) = class.filter(|_| named.is_empty()) {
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
    let policy = policy.unwrap_or(PREEMPT);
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

/// Refuses a PriorityClass that would be a second one for Pods that name none; `classes` are those that there are.
///
/// # Errors
/// Why the class is forbidden.
pub fn check_default(class: &Value, classes: &[Value]) -> Result<(), String> {
    let name = |class: &Value| text(&class["metadata"], "name").to_owned();
    let other = |known: &&Value| flag(known, "globalDefault") && name(known) != name(class);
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
