//! Reads and updates `status.conditions`.

use crate::builtin::common::value::{list_field, str_field};
use serde_json::{Value, json};

/// Whether the object has the condition with status `True`.
#[must_use]
pub fn has_condition(object: &Value, type_: &str) -> bool {
    let conditions = object.get("status").map_or(&[][..], |status| list_field(status, "conditions"));
    conditions.iter().any(|condition| str_field(condition, "type") == type_ && str_field(condition, "status") == "True")
}

/// Sets a condition. `lastTransitionTime` becomes `now` (RFC 3339) only if the condition's status changes.
pub fn set_condition(object: &mut Value, type_: &str, status: &str, reason: &str, message: &str, now: &str) {
    let Some(fields) = object.as_object_mut() else { return };
    let object_status = fields.entry("status").or_insert_with(|| json!({}));
    let Some(conditions) =
        object_status.as_object_mut().map(|status| status.entry("conditions").or_insert_with(|| json!([])))
    else {
        return;
    };
    if conditions.is_null() {
        *conditions = json!([]);
    }
    let Some(conditions) = conditions.as_array_mut() else { return };
    let existing = conditions.iter().position(|condition| str_field(condition, "type") == type_);
    let changed_at =
        existing.and_then(|index| conditions.get(index)).filter(|existing| str_field(existing, "status") == status);
    let changed_at = changed_at.map_or(now, |existing| str_field(existing, "lastTransitionTime")).to_owned();
    let condition = json!({"type": type_, "status": status, "reason": reason, "message": message, "lastTransitionTime": changed_at});
    match existing.and_then(|index| conditions.get_mut(index)) {
        Some(existing) => *existing = condition,
        None => conditions.push(condition),
    }
}
