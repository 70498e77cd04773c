//! Decodes, updates and encodes the entries of `metadata.managedFields`.

use super::set::FieldSet;
use serde_json::{Map, Value, json};
use std::collections::HashMap;

/// The operation through which a manager acquired its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// By server-side apply.
    Apply,
    /// By any other write.
    Update,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

/// Identifies a field manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manager {
    /// The client-supplied `fieldManager` name.
    pub name: String,
    /// Apply or update.
    pub operation: Operation,
    /// The `apiVersion` of the request.
    pub api_version: String,
    /// The subresource it writes; empty for the object itself.
    pub subresource: String,
}

impl Manager {
    /// Whether both identify the same manager. The API version is ignored for appliers.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.name == other.name
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// Formats the manager for conflict messages.
    pub fn describe(&self) -> String {
        let mut text = format!("{:?}", self.name);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == Operation::Update {
            text += &format!(" using {}", self.api_version);
        }
        text
    }
}

/// One manager's fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The owning manager.
    pub manager: Manager,
    /// When the manager last changed its field set or the fields' values.
    pub time: Option<String>,
    /// The fields.
    pub fields: FieldSet,
}

/// All field managers of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedFields(pub(super) Vec<Entry>);

impl ManagedFields {
    /// Decodes `metadata.managedFields`. An absent value has no entries; a malformed one returns `None`.
    pub fn decode(value: Option<&Value>) -> Option<Self> {
        let Some(value) = value.filter(|value| !value.is_null()) else { return Some(Self::default()) };
        value.as_array()?.iter().map(decode_entry).collect::<Option<_>>().map(Self)
    }

    /// Whether `value` is `[{}]`, which clients send to clear all managers.
    pub fn asks_for_reset(value: &Value) -> bool {
        value.as_array().is_some_and(|entries| matches!(&entries[..], [only] if only == &json!({})))
    }

    /// Encodes `metadata.managedFields`, or returns `None` if there are no entries.
    pub fn encode(&self) -> Option<Value> {
        let mut entries: Vec<&Entry> = self.0.iter().collect();
        entries.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        (!entries.is_empty()).then(|| entries.into_iter().map(encode_entry).collect())
    }

    /// Returns one entry per manager.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    pub(super) fn entry(&self, manager: &Manager) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.manager.is_same(manager))
    }

    /// Inserts or replaces the entry of `manager`.
    pub(super) fn set(&mut self, manager: &Manager, fields: FieldSet, time: &str) {
        let time = Some(time.to_owned());
        match self.0.iter_mut().find(|entry| entry.manager.is_same(manager)) {
            Some(entry) => *entry = Entry { manager: manager.clone(), time, fields },
            None => self.0.push(Entry { manager: manager.clone(), time, fields }),
        }
    }

    /// Applies `change` to the field set of every other manager.
    pub(super) fn update_other_managers(&mut self, manager: &Manager, change: impl Fn(FieldSet) -> FieldSet) {
        for entry in self.0.iter_mut().filter(|entry| !entry.manager.is_same(manager)) {
            entry.fields = change(std::mem::take(&mut entry.fields));
        }
    }

    /// Removes empty entries and merges the oldest update entries if there are more than `max_updaters`.
    pub(super) fn compact(&mut self, max_updaters: usize) {
        self.0.retain(|entry| !entry.fields.is_empty());
        let count_updaters =
            |entries: &[Entry]| entries.iter().filter(|entry| entry.manager.operation == Operation::Update).count();
        let mut surplus = count_updaters(&self.0).saturating_sub(max_updaters);
        if surplus == 0 {
            return;
        }
        self.0.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        let entries = std::mem::take(&mut self.0);
        // Merge one extra entry, because the merged result (one per API version) also counts.
        surplus += 1;
        let mut merged_indices = HashMap::new();
        for entry in entries {
            if entry.manager.operation == Operation::Update && surplus > 0 {
                surplus -= 1;
                let manager = Manager { name: MERGED_MANAGER_NAME.to_owned(), ..entry.manager };
                let key = (manager.api_version.clone(), manager.subresource.clone());
                let index = *merged_indices.entry(key).or_insert(self.0.len());
                match self.0.get_mut(index) {
                    Some(existing) => {
                        existing.fields = std::mem::take(&mut existing.fields).union(entry.fields);
                        existing.time = entry.time;
                    }
                    None => self.0.push(Entry { manager, ..entry }),
                }
            } else {
                self.0.push(entry);
            }
        }
    }
}

/// Manager name of the merged update entries.
const MERGED_MANAGER_NAME: &str = "ancient-changes";

/// The order in which entries are written: appliers first, then by time and name.
fn sort_key(entry: &Entry) -> impl Ord + '_ {
    let Entry { manager, time, .. } = entry;
    (manager.operation, time, &manager.name, &manager.api_version, &manager.subresource)
}

fn decode_entry(value: &Value) -> Option<Entry> {
    let str_field = |name: &str| value.get(name).map_or(Some(""), Value::as_str);
    let operation = match str_field("operation")? {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    if str_field("fieldsType")? != "FieldsV1" {
        return None;
    }
    let manager = Manager {
        name: str_field("manager")?.to_owned(),
        operation,
        api_version: str_field("apiVersion")?.to_owned(),
        subresource: str_field("subresource")?.to_owned(),
    };
    let fields = match value.get("fieldsV1") {
        Some(fields) => FieldSet::from_fields_v1(fields)?,
        None => FieldSet::default(),
    };
    let time = value.get("time").and_then(Value::as_str).map(str::to_owned);
    Some(Entry { manager, time, fields })
}

fn encode_entry(entry: &Entry) -> Value {
    let mut fields = Map::new();
    let mut insert_non_empty = |name: &str, value: &str| {
        if !value.is_empty() {
            fields.insert(name.to_owned(), value.into());
        }
    };
    insert_non_empty("manager", &entry.manager.name);
    insert_non_empty("operation", entry.manager.operation.name());
    insert_non_empty("apiVersion", &entry.manager.api_version);
    insert_non_empty("subresource", &entry.manager.subresource);
    insert_non_empty("time", entry.time.as_deref().unwrap_or_default());
    insert_non_empty("fieldsType", "FieldsV1");
    fields.insert("fieldsV1".to_owned(), entry.fields.to_fields_v1());
    Value::Object(fields)
}
