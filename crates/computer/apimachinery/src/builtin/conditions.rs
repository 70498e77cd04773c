//! Reads and updates `status.conditions`.

use crate::builtin::common::value::{list, text};
use serde_json::{Value, json};

/// Whether the object has the condition with status `True`.
#[must_use]
pub fn has_condition(object: &Value, type_: &str) -> bool {
    let conditions = object.get("status").map_or(&[][..], |status| list(status, "conditions"));
    conditions.iter().any(|condition| text(condition, "type") == type_ && text(condition, "status") == "True")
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
    let existing = conditions.iter().position(|condition| text(condition, "type") == type_);
    let since = existing.and_then(|at| conditions.get(at)).filter(|existing| text(existing, "status") == status);
    let since = since.map_or(now, |existing| text(existing, "lastTransitionTime")).to_owned();
    let condition =
        json!({"type": type_, "status": status, "reason": reason, "message": message, "lastTransitionTime": since});
    match existing.and_then(|at| conditions.get_mut(at)) {
        Some(existing) => *existing = condition,
        None => conditions.push(condition),
    }
}
