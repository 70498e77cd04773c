//! Decodes only those entries of `metadata.managedFields` that a write can change.

use crate::registry::view::ObjectView;
use crate::storage::meta;
use apimachinery::managed::{ManagedFields, Manager, Operation};
use serde_json::Value;

/// If an object has more entries, a write can merge the oldest ones, so all of them are decoded.
const MAX_ENTRIES_WITHOUT_MERGING: usize = 9;

/// The stored entries that a write copies without decoding them.
#[derive(Default)]
pub(in crate::registry) struct UnaffectedEntries(Vec<Value>);

/// Splits the hidden managed fields of `old` for a write that changes none of its hidden top-level fields.
pub(in crate::registry) fn split(old: &mut ObjectView<'_>, manager: &Manager) -> (ManagedFields, UnaffectedEntries) {
    let positions = unaffected_positions(old, manager);
    let Some(Value::Array(entries)) = old.managed_fields_mut() else { return Default::default() };
    // Decoding takes a whole list, so the unaffected entries are moved out of it and back.
    let mut unaffected: Vec<Value> = positions.iter().rev().map(|position| entries.remove(*position)).collect();
    unaffected.reverse();
    let decoded = ManagedFields::decode(old.managed_fields());
    if let Some(Value::Array(entries)) = old.managed_fields_mut() {
        for (position, entry) in positions.into_iter().zip(&unaffected) {
            entries.insert(position, entry.clone());
        }
    }
    decoded.map(|decoded| (decoded, UnaffectedEntries(unaffected))).unwrap_or_default()
}

fn unaffected_positions(old: &ObjectView<'_>, manager: &Manager) -> Vec<usize> {
    let entries = old.managed_fields().and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    if entries.len() > MAX_ENTRIES_WITHOUT_MERGING {
        return Vec::new();
    }
    let positions: Vec<usize> =
        (0..entries.len()).filter(|position| is_unaffected(&entries[*position], old, manager)).collect();
    // An apply that receives no entries treats the object as untracked.
    let appears_untracked = positions.len() == entries.len() && manager.operation == Operation::Apply;
    if appears_untracked { Vec::new() } else { positions }
}

/// Whether `entry` is complete, belongs to another manager, and owns only hidden fields.
fn is_unaffected(entry: &Value, old: &ObjectView<'_>, manager: &Manager) -> bool {
    let Some(fields) = entry["fieldsV1"].as_object() else { return false };
    let [operation, time, name, _, subresource] = sort_key(entry);
    let is_complete = matches!(operation, "Apply" | "Update")
        && !time.is_empty()
        && entry["fieldsType"] == "FieldsV1"
        && !fields.is_empty();
    let is_own = name == manager.name && subresource == manager.subresource;
    is_complete && !is_own && fields.keys().all(|key| key.strip_prefix("f:").is_some_and(|name| old.is_hidden(name)))
}

/// The order of [`ManagedFields::encode`].
fn sort_key(entry: &Value) -> [&str; 5] {
    ["operation", "time", "manager", "apiVersion", "subresource"].map(|field| meta::string_field(entry, field))
}

impl UnaffectedEntries {
    pub(in crate::registry) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes `metadata.managedFields` from these entries and the `updated` ones.
    pub(in crate::registry) fn encode_with(self, updated: &ManagedFields) -> Option<Value> {
        let mut entries = match updated.encode() {
            Some(Value::Array(entries)) => entries,
            _ => Vec::new(),
        };
        for entry in self.0 {
            let position = entries.partition_point(|other| sort_key(other) <= sort_key(&entry));
            entries.insert(position, entry);
        }
        (!entries.is_empty()).then_some(Value::Array(entries))
    }
}
