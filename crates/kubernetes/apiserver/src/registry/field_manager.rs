//! Maintains `metadata.managedFields`.

use crate::storage::{Kind, Part, meta};
use apimachinery::managed::{ManagedFields, Manager, Write};
use serde_json::{Value, json};

/// How a write affects the managed fields.
#[derive(Clone)]
pub(crate) enum FieldTracking<'a> {
    /// Attributes the changed fields to this manager.
    Update(&'a Manager),
    /// Uses the managed fields that server-side apply computed.
    Applied(ManagedFields),
    /// Leaves them unchanged. Used for the server's own writes.
    Internal,
}

/// Updates the managed fields of `new`. `from_client` is the `managedFields` value that the client sent.
pub(crate) fn update_managed_fields(
    kind: &Kind,
    tracking: &FieldTracking<'_>,
    part: Part,
    old: Option<&Value>,
    new: &mut Value,
    from_client: Option<&Value>,
) {
    let live = old.and_then(|old| old["metadata"].get("managedFields"));
    let managed_fields = match tracking {
        FieldTracking::Internal => return meta::set(meta::metadata_mut(new), "managedFields", live.cloned()),
        FieldTracking::Applied(managed_fields) => managed_fields.encode(),
        FieldTracking::Update(manager) => {
            let now = meta::rfc3339(meta::now());
            let write = Write { schema: kind.managed_schema(), manager, ignored: kind.ignored_fields(part), now: &now };
            let empty = json!({});
            let managed_fields = initial_fields(manager, live, from_client);
            if old.is_some() && managed_fields.entries().is_empty() {
                // An existing object without managed fields is not tracked until its next apply.
                return meta::set(meta::metadata_mut(new), "managedFields", None);
            }
            write.update(old.unwrap_or(&empty), new, managed_fields).encode()
        }
    };
    meta::set(meta::metadata_mut(new), "managedFields", managed_fields);
}

/// The managed fields before the write. A client can override them, but not through a subresource.
fn initial_fields(manager: &Manager, live: Option<&Value>, from_client: Option<&Value>) -> ManagedFields {
    let live = || ManagedFields::decode(live).unwrap_or_default();
    match from_client.filter(|_| manager.subresource.is_empty()) {
        Some(from_client) if ManagedFields::asks_for_reset(from_client) => ManagedFields::default(),
        from_client => match ManagedFields::decode(from_client) {
            Some(managed_fields) if !managed_fields.entries().is_empty() => managed_fields,
            _ => live(),
        },
    }
}

/// Whether the objects differ only in the timestamps of their managed fields, which makes the write a no-op. This
/// happens when an apply omits a field that defaulting then restores.
pub(crate) fn differs_only_in_manager_times(new: &Value, old: &Value) -> bool {
    let [new_entries, old_entries] =
        [new, old].map(|object| object["metadata"]["managedFields"].as_array().map_or(&[][..], Vec::as_slice));
    equal_except(new, old, "metadata")
        && equal_except(&new["metadata"], &old["metadata"], "managedFields")
        && new_entries.len() == old_entries.len()
        && new_entries.iter().zip(old_entries).all(|(new, old)| equal_except(new, old, "time"))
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
        let mut with_labels = object("2026-01-02T03:04:06Z", "one", "a");
        with_labels["metadata"]["labels"] = json!({});
        assert!(!differs_only_in_manager_times(&with_labels));
    }
}
