//! Maintains `metadata.managedFields`.

use crate::storage::{Kind, Part, meta};
use apimachinery::managed::{ManagedFields, Manager, Write};
use serde_json::{Value, json};

/// How a write affects the managed fields.
#[derive(Clone)]
pub(crate) enum Tracking<'a> {
    /// Attributes the changed fields to this manager.
    Update(&'a Manager),
    /// Uses the managed fields that server-side apply computed.
    Applied(ManagedFields),
    /// Leaves them unchanged. Used for the server's own writes.
    Internal,
}

/// Updates the managed fields of `new`. `given` is the `managedFields` value that the client sent.
pub(crate) fn track(
    kind: &Kind,
    tracking: &Tracking<'_>,
    part: Part,
    old: Option<&Value>,
    new: &mut Value,
    given: Option<&Value>,
) {
    let live = old.and_then(|old| old["metadata"].get("managedFields"));
    let managed = match tracking {
        Tracking::Internal => return meta::set(meta::metadata_mut(new), "managedFields", live.cloned()),
        Tracking::Applied(managed) => managed.encode(),
        Tracking::Update(manager) => {
            let now = meta::rfc3339(meta::now());
            let write = Write { schema: kind.managed_schema(), manager, ignored: kind.ignored(part), now: &now };
            let empty = json!({});
            let managed = initial_fields(manager, live, given);
            if old.is_some() && managed.entries().is_empty() {
                // An existing object without managed fields is not tracked until its next apply.
                return meta::set(meta::metadata_mut(new), "managedFields", None);
            }
            write.update(old.unwrap_or(&empty), new, managed).encode()
        }
    };
    meta::set(meta::metadata_mut(new), "managedFields", managed);
}

/// The managed fields before the write. A client can override them, but not through a subresource.
fn initial_fields(manager: &Manager, live: Option<&Value>, given: Option<&Value>) -> ManagedFields {
    let live = || ManagedFields::decode(live).unwrap_or_default();
    match given.filter(|_| manager.subresource.is_empty()) {
        Some(given) if ManagedFields::asks_for_reset(given) => ManagedFields::default(),
        given => match ManagedFields::decode(given) {
            Some(managed) if !managed.entries().is_empty() => managed,
            _ => live(),
        },
    }
}

/// Whether the objects differ only in the timestamps of their managed fields, which makes the write a no-op. This
/// happens when an apply omits a field that defaulting then restores.
pub(crate) fn differs_only_in_manager_times(new: &Value, old: &Value) -> bool {
    let entries = |object: &Value| object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let (now, before) = (entries(new), entries(old));
    equal_except(new, old, "metadata")
        && equal_except(&new["metadata"], &old["metadata"], "managedFields")
        && now.len() == before.len()
        && now.iter().zip(&before).all(|(now, before)| equal_except(now, before, "time"))
}

/// Whether two objects differ at most in the value of one field.
fn equal_except(a: &Value, b: &Value, field: &str) -> bool {
    let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else { return false };
    a.len() == b.len()
        && a.contains_key(field) == b.contains_key(field)
        && a.iter().all(|(key, value)| key == field || b.get(key) == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_manager_timestamp_alone_is_not_a_change() {
        let object = |time: &str, manager: &str, value: &str| {
            json!({
                "metadata": {"name": "x", "managedFields": [{"manager": manager, "time": time}]},
                "data": {"key": value},
            })
        };
        let old = object("2026-01-02T03:04:05Z", "one", "a");
        let differs_only_in_manager_times = |new: &Value| differs_only_in_manager_times(new, &old);
        assert!(differs_only_in_manager_times(&object("2026-01-02T03:04:06Z", "one", "a")));
        assert!(!differs_only_in_manager_times(&object("2026-01-02T03:04:06Z", "two", "a")));
        assert!(!differs_only_in_manager_times(&object("2026-01-02T03:04:06Z", "one", "b")));
        let mut more = object("2026-01-02T03:04:06Z", "one", "a");
        more["metadata"]["labels"] = json!({});
        assert!(!differs_only_in_manager_times(&more));
    }
}
