//! `metadata.managedFields`: who manages which fields of an object.

use super::set::FieldSet;
use serde_json::{Map, Value, json};

/// How a manager came by its fields.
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

/// Who writes, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manager {
    /// The name that the client gave itself.
    pub name: String,
    /// How it writes.
    pub operation: Operation,
    /// `<group>/<version>` of what it writes.
    pub api_version: String,
    /// The subresource it writes; empty for the object itself.
    pub subresource: String,
}

impl Manager {
    /// Whether both are one. An applier is the same in all versions.
    fn is(&self, other: &Self) -> bool {
        self.name == other.name
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// As conflicts name it.
    #[must_use]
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
    /// Who manages them.
    pub manager: Manager,
    /// When it last changed which fields it manages, or their values.
    pub time: Option<String>,
    /// The fields.
    pub fields: FieldSet,
}

/// Everyone who manages fields of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagedFields(pub(super) Vec<Entry>);

impl ManagedFields {
    /// Reads `metadata.managedFields`; `None` if it is not of the form. Nothing is nobody's.
    #[must_use]
    pub fn decode(value: Option<&Value>) -> Option<Self> {
        let Some(value) = value.filter(|value| !value.is_null()) else { return Some(Self::default()) };
        value.as_array()?.iter().map(decode_entry).collect::<Option<_>>().map(Self)
    }

    /// Whether it is the one empty entry with which a client asks to forget all managers.
    #[must_use]
    pub fn asks_for_reset(value: &Value) -> bool {
        value.as_array().is_some_and(|entries| matches!(&entries[..], [only] if only == &json!({})))
    }

    /// Writes `metadata.managedFields`; `None` if nobody manages anything.
    #[must_use]
    pub fn encode(&self) -> Option<Value> {
        let mut entries: Vec<&Entry> = self.0.iter().collect();
        entries.sort_by(|a, b| rank(a).cmp(&rank(b)));
        (!entries.is_empty()).then(|| entries.into_iter().map(encode_entry).collect())
    }

    /// Everyone's fields.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// What a manager manages.
    pub(super) fn of(&self, manager: &Manager) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.manager.is(manager))
    }

    /// Sets what a manager manages, and since when.
    pub(super) fn set(&mut self, manager: &Manager, fields: FieldSet, time: &str) {
        let time = Some(time.to_owned());
        match self.0.iter_mut().find(|entry| entry.manager.is(manager)) {
            Some(entry) => *entry = Entry { manager: manager.clone(), time, fields },
            None => self.0.push(Entry { manager: manager.clone(), time, fields }),
        }
    }

    /// Changes everyone's fields but this manager's.
    pub(super) fn change_others(&mut self, manager: &Manager, change: impl Fn(FieldSet) -> FieldSet) {
        for entry in self.0.iter_mut().filter(|entry| !entry.manager.is(manager)) {
            entry.fields = change(std::mem::take(&mut entry.fields));
        }
    }

    /// Forgets managers without fields, and makes one of the oldest updaters when there are too many.
    pub(super) fn tidy(&mut self, max_updaters: usize) {
        self.0.retain(|entry| !entry.fields.is_empty());
        let updaters =
            |entries: &[Entry]| entries.iter().filter(|entry| entry.manager.operation == Operation::Update).count();
        let mut surplus = updaters(&self.0).saturating_sub(max_updaters);
        if surplus == 0 {
            return;
        }
        self.0.sort_by(|a, b| rank(a).cmp(&rank(b)));
        let entries = std::mem::take(&mut self.0);
        // One more goes, because those that go together come back as one per version.
        surplus += 1;
        for entry in entries {
            if entry.manager.operation == Operation::Update && surplus > 0 {
                surplus -= 1;
                let manager = Manager { name: ANCIENT.to_owned(), ..entry.manager };
                match self.0.iter_mut().find(|known| known.manager.is(&manager)) {
                    Some(known) => {
                        known.fields = std::mem::take(&mut known.fields).union(entry.fields);
                        known.time = entry.time;
                    }
                    None => self.0.push(Entry { manager, ..entry }),
                }
            } else {
                self.0.push(entry);
            }
        }
    }
}

/// The manager in whose name the oldest updates are kept.
const ANCIENT: &str = "ancient-changes";

/// The order in which entries are written: appliers first, then by time and name.
fn rank(entry: &Entry) -> impl Ord + '_ {
    let Entry { manager, time, .. } = entry;
    (manager.operation, time, &manager.name, &manager.api_version, &manager.subresource)
}

fn decode_entry(value: &Value) -> Option<Entry> {
    let text = |name: &str| value.get(name).map_or(Some(""), Value::as_str);
    let operation = match text("operation")? {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    if text("fieldsType")? != "FieldsV1" {
        return None;
    }
    let manager = Manager {
        name: text("manager")?.to_owned(),
        operation,
        api_version: text("apiVersion")?.to_owned(),
        subresource: text("subresource")?.to_owned(),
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
    let mut set = |name: &str, value: &str| {
        if !value.is_empty() {
            fields.insert(name.to_owned(), value.into());
        }
    };
    set("manager", &entry.manager.name);
    set("operation", entry.manager.operation.name());
    set("apiVersion", &entry.manager.api_version);
    set("subresource", &entry.manager.subresource);
    set("time", entry.time.as_deref().unwrap_or_default());
    set("fieldsType", "FieldsV1");
    fields.insert("fieldsV1".to_owned(), entry.fields.to_fields_v1());
    Value::Object(fields)
}
