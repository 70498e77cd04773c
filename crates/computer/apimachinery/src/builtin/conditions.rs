//! Conditions of a status: lists of objects that are told apart by their `type`.

use super::value::{list, text};
use serde_json::{Value, json};

/// Whether the object has the condition with status `True`.
#[must_use]
pub fn has_condition(object: &Value, type_: &str) -> bool {
    let conditions = object.get("status").map_or(&[][..], |status| list(status, "conditions"));
    conditions.iter().any(|condition| text(condition, "type") == type_ && text(condition, "status") == "True")
}

/// Sets a condition. The time of its last change, `now` in RFC 3339, moves only with its status.
pub fn set_condition(object: &mut Value, type_: &str, status: &str, reason: &str, message: &str, now: &str) {
    let Some(fields) = object.as_object_mut() else { return };
    let of = fields.entry("status").or_insert_with(|| json!({}));
    let Some(conditions) = of.as_object_mut().map(|status| status.entry("conditions").or_insert_with(|| json!([])))
    else {
        return;
    };
    if conditions.is_null() {
        *conditions = json!([]);
    }
    let Some(conditions) = conditions.as_array_mut() else { return };
    let known = conditions.iter().position(|condition| text(condition, "type") == type_);
    let since = known.and_then(|at| conditions.get(at)).filter(|known| text(known, "status") == status);
    let since = since.map_or(now, |known| text(known, "lastTransitionTime")).to_owned();
    let condition =
        json!({"type": type_, "status": status, "reason": reason, "message": message, "lastTransitionTime": since});
    match known.and_then(|at| conditions.get_mut(at)) {
        Some(known) => *known = condition,
        None => conditions.push(condition),
    }
}
