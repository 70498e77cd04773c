//! Maintains `metadata.managedFields`.

pub(super) mod entries;

use super::view::ObjectView;
use crate::storage::{Kind, Part, meta};
use apimachinery::managed::{ManagedFields, Manager, Write};
use entries::UnaffectedEntries;
use serde_json::{Value, json};

/// How a write affects the managed fields.
pub(crate) enum FieldTracking<'a> {
    /// Attributes the changed fields to this manager.
    Update(&'a Manager),
    /// Keeps the managed fields that server-side apply has put into the object.
    Applied,
    /// Leaves them unchanged. Used for the server's own writes.
    Internal,
}

/// Sets the managed fields of `new`, which has none. `submitted` is the `managedFields` value of the input. `old` is
/// unchanged on return.
pub(crate) fn update_managed_fields(
    kind: &Kind,
    tracking: &FieldTracking<'_>,
    part: Part,
    old: Option<&mut Value>,
    new: &mut Value,
    submitted: Option<Value>,
) {
    let managed_fields = match tracking {
        FieldTracking::Internal => {
            let live = old.as_deref().and_then(|old| old["metadata"].get("managedFields"));
            if submitted.as_ref() == live { submitted } else { live.cloned() }
        }
        FieldTracking::Applied => submitted,
        FieldTracking::Update(manager) => {
            let now = meta::rfc3339(meta::now());
            let write = Write { schema: kind.managed_schema(), manager, ignored: kind.ignored_fields(part), now: &now };
            match old {
                Some(old) => track_update(&write, old, new, submitted.as_ref()),
                None => {
                    let initial = client_override(manager, None, submitted.as_ref()).unwrap_or_default();
                    write.update(&json!({}), new, initial).encode()
                }
            }
        }
    };
    meta::set(meta::metadata_mut(new), "managedFields", managed_fields);
}

/// Returns the managed fields after an update. Only the top-level fields that differ are compared field by field.
fn track_update(write: &Write<'_>, old: &mut Value, new: &mut Value, submitted: Option<&Value>) -> Option<Value> {
    let mut old = ObjectView::new(old);
    old.hide_managed_fields();
    old.hide(|name, value| new.get(name) == Some(value));
    let mut new = ObjectView::new(new);
    new.hide(|name, _| old.is_hidden(name));
    let (affected, unaffected) = match client_override(write.manager, old.managed_fields(), submitted) {
        Some(managed_fields) => (managed_fields, UnaffectedEntries::default()),
        None => entries::split(&mut old, write.manager),
    };
    if affected.entries().is_empty() && unaffected.is_empty() {
        // An existing object without managed fields is not tracked until its next apply.
        return None;
    }
    unaffected.encode_with(&write.update(&old, &new, affected))
}

/// The managed fields with which a client replaces the `live` ones. It cannot do that through a subresource.
fn client_override(manager: &Manager, live: Option<&Value>, submitted: Option<&Value>) -> Option<ManagedFields> {
    if !manager.subresource.is_empty() || submitted == live {
        return None;
    }
    if ManagedFields::asks_for_reset(submitted?) {
        return Some(ManagedFields::default());
    }
    ManagedFields::decode(submitted).filter(|managed_fields| !managed_fields.entries().is_empty())
}

/// Whether the objects differ at most in the timestamps of their managed fields, which makes the write a no-op.
/// Only the timestamps change when an apply omits a field that defaulting then restores.
pub(crate) fn is_no_op(new: &Value, old: &Value) -> bool {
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
    use apimachinery::managed::{FieldSet, Operation};
    use apimachinery::schema::Schema;

    #[test]
    fn tracking_the_changed_fields_equals_tracking_the_whole_object() {
        let schema = Schema::default();
        let ignored = FieldSet::default();
        // With thirteen managers, the oldest entries are merged.
        for manager_count in [2, 3, 4, 13] {
            let mut stored = json!({"metadata": {"name": "x", "managedFields": [{
                "manager": "creator", "operation": "Update", "apiVersion": "v1", "time": "2026-01-01T00:00:03Z",
                "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:key0": {}}},
            }]}, "spec": {"key0": "initial"}});
            for step in 0..120 {
                let manager = Manager {
                    name: format!("manager-{}", step % manager_count),
                    operation: Operation::Update,
                    api_version: "v1".into(),
                    subresource: String::new(),
                };
                let now = format!("2026-01-01T00:00:0{}Z", step % 7);
                let write = Write { schema: &schema, manager: &manager, ignored: &ignored, now: &now };
                let mut new = stored.clone();
                let live = meta::metadata_mut(&mut new).remove("managedFields");
                let fields = meta::object_mut(&mut new, ["spec", "status", "data"][step % 3]);
                meta::set(fields, &format!("key{}", step % 5), (step % 17 != 16).then(|| step.into()));
                let expected = write.update(&stored, &new, ManagedFields::decode(live.as_ref()).unwrap()).encode();
                let inputs = [stored.clone(), new.clone()];
                assert_eq!(track_update(&write, &mut stored, &mut new, None), expected, "step {step}");
                assert_eq!([&stored, &new], inputs.each_ref());
                meta::set(meta::metadata_mut(&mut new), "managedFields", expected);
                stored = new;
            }
        }
    }

    #[test]
    fn a_newer_manager_timestamp_alone_is_not_a_change() {
        let object = |time: &str, manager: &str, value: &str| {
            json!({
                "metadata": {"name": "x", "managedFields": [{"manager": manager, "time": time}]},
                "data": {"key": value},
            })
        };
        let old = object("2026-01-02T03:04:05Z", "one", "a");
        let is_no_op = |new: &Value| is_no_op(new, &old);
        assert!(is_no_op(&object("2026-01-02T03:04:06Z", "one", "a")));
        assert!(!is_no_op(&object("2026-01-02T03:04:06Z", "two", "a")));
        assert!(!is_no_op(&object("2026-01-02T03:04:06Z", "one", "b")));
        let mut with_labels = object("2026-01-02T03:04:06Z", "one", "a");
        with_labels["metadata"]["labels"] = json!({});
        assert!(!is_no_op(&with_labels));
    }
}
