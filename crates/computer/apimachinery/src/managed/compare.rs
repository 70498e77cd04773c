//! What differs between two states of an object.

use super::element::Element;
use super::set::FieldSet;
use super::shape::{self, Identity, Shape, shape};
use crate::schema::Schema;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// What differs, by field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Fields that only the new state has.
    pub added: FieldSet,
    /// Fields that only the old state has.
    pub removed: FieldSet,
    /// Leaves that both have, with other values.
    pub modified: FieldSet,
}

impl Comparison {
    /// Whether nothing differs.
    #[must_use]
    pub fn is_same(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.modified.is_empty()
    }

    /// Adds what is true of a value and of what is below it.
    fn put(&mut self, element: impl Fn() -> Element, found: Found) {
        let Found { added, removed, modified, below } = found;
        let sets = [
            (&mut self.added, added, below.added),
            (&mut self.removed, removed, below.removed),
            (&mut self.modified, modified, below.modified),
        ];
        for (set, member, below) in sets {
            if member || !below.is_empty() {
                set.insert_node(element(), member, below);
            }
        }
    }
}

/// Compares two states of an object.
#[must_use]
pub fn compare(schema: &Schema, old: &Value, new: &Value) -> Comparison {
    values(Some(schema), Some(old), Some(new)).below
}

/// What is true of a value: whether it is in one of the sets itself, and what is below it.
#[derive(Default)]
struct Found {
    added: bool,
    removed: bool,
    modified: bool,
    below: Comparison,
}

fn values(schema: Option<&Schema>, old: Option<&Value>, new: Option<&Value>) -> Found {
    let nothing = Map::new();
    let mut found = match (shape_of(schema, old), shape_of(schema, new)) {
        (Shape::Object(old_fields), Shape::Object(new_fields)) => {
            objects(schema, (old_fields, new_fields), (true, true))
        }
        (Shape::Object(fields), _) if is_nothing(new) => objects(schema, (fields, &nothing), (true, new.is_some())),
        (_, Shape::Object(fields)) if is_nothing(old) => objects(schema, (&nothing, fields), (old.is_some(), true)),
        (Shape::List(old_items, identity), Shape::List(new_items, _)) => lists(schema, identity, old_items, new_items),
        (Shape::List(items, identity), _) if is_nothing(new) => lists(schema, identity, items, &[]),
        (_, Shape::List(items, identity)) if is_nothing(old) => lists(schema, identity, &[], items),
        _ => Found { modified: old.is_some() && new.is_some() && old != new, ..Found::default() },
    };
    (found.added, found.removed) = (old.is_none() && new.is_some(), old.is_some() && new.is_none());
    found
}

/// Compares fields; `there` says which of the two objects there is at all.
fn objects(
    schema: Option<&Schema>,
    (old, new): (&Map<String, Value>, &Map<String, Value>),
    there: (bool, bool),
) -> Found {
    let mut below = Comparison::default();
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    for name in new.keys().chain(gone) {
        let otherwise = |there: bool| there.then(|| absent(schema, name)).flatten();
        let old = old.get(name).or_else(|| otherwise(there.0));
        let new = new.get(name).or_else(|| otherwise(there.1));
        below.put(|| Element::field(name), values(shape::field(schema, name), old, new));
    }
    Found { below, ..Found::default() }
}

fn lists(schema: Option<&Schema>, identity: Identity<'_>, old: &[Value], new: &[Value]) -> Found {
    let item_schema = shape::items(schema);
    let (Some(old_items), Some(new_items)) = (group(identity, item_schema, old), group(identity, item_schema, new))
    else {
        // Items that cannot be told apart: the list is one thing.
        return Found { modified: old != new, ..Found::default() };
    };
    let mut below = Comparison::default();
    let elements: BTreeSet<&Element> = old_items.keys().chain(new_items.keys()).collect();
    for element in elements {
        let found = match (of(&old_items, element), of(&new_items, element)) {
            ([], [new]) => values(item_schema, None, Some(new)),
            ([old], []) => values(item_schema, Some(old), None),
            ([old], [new]) => values(item_schema, Some(old), Some(new)),
            ([], _) => Found { added: true, ..Found::default() },
            (_, []) => Found { removed: true, ..Found::default() },
            (old, new) => Found { modified: old != new, ..Found::default() },
        };
        below.put(|| element.clone(), found);
    }
    Found { below, ..Found::default() }
}

fn shape_of<'v>(schema: Option<&'v Schema>, value: Option<&'v Value>) -> Shape<'v> {
    value.map_or(Shape::Leaf, |value| shape(schema, value))
}

fn is_nothing(value: Option<&Value>) -> bool {
    value.is_none_or(Value::is_null)
}

/// What an absent field of an object that is there stands for: structs are empty, and lists and maps
/// that must be there are null, as Go writes them.
fn absent(schema: Option<&Schema>, name: &str) -> Option<&'static Value> {
    static EMPTY: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));
    static NULL: Value = Value::Null;
    let schema = schema?;
    let field = schema.properties.get(name)?;
    if field.is_struct {
        return Some(&EMPTY);
    }
    let holds_many = field.items.is_some() || field.additional_properties.is_some();
    (holds_many && schema.required.iter().any(|required| required == name)).then_some(&NULL)
}

fn of<'g, 'v>(groups: &'g BTreeMap<Element, Vec<&'v Value>>, element: &Element) -> &'g [&'v Value] {
    groups.get(element).map_or(&[], Vec::as_slice)
}

/// The items by name. Some lists that should not have two of one name have them.
fn group<'v>(
    identity: Identity<'_>,
    item_schema: Option<&Schema>,
    items: &'v [Value],
) -> Option<BTreeMap<Element, Vec<&'v Value>>> {
    let mut groups: BTreeMap<Element, Vec<&Value>> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        groups.entry(shape::element(identity, item, item_schema, index).ok()?).or_default().push(item);
    }
    Some(groups)
}
