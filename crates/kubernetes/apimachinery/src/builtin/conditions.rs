//! Reads and updates `status.conditions`.

use serde_json::{Value, json};

/// Whether the object has the condition with status `True`.
pub fn has_condition(object: &Value, type_: &str) -> bool {
    conditions::find_with_status(conditions::of_status(&object["status"]), type_, "True").is_some()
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
    let condition =
        json!({"type": type_, "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    let transition_time = &mut conditions::set(conditions, condition)["lastTransitionTime"];
    if !transition_time.is_string() {
        *transition_time = "".into();
    }
}
