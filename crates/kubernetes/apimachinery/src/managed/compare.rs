//! Computes the field-level difference between two states of an object.

use super::element::Element;
use super::set::FieldSet;
use super::shape::{self, ItemIdentity, Shape, shape};
use crate::schema::Schema;
use serde_json::{Map, Value};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// The fields that differ between two states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Fields that only the new state has.
    pub added: FieldSet,
    /// Fields that only the old state has.
    pub removed: FieldSet,
    /// Leaf fields whose value changed.
    pub modified: FieldSet,
}

impl Comparison {
    /// Whether the two states are equal.
    pub(crate) fn is_same(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty() && self.modified.is_empty()
    }

    /// Records the diff of a child node.
    fn add_child(&mut self, element: impl Fn() -> Element, diff: NodeDiff) {
        let NodeDiff { added, removed, modified, children } = diff;
        let sets = [
            (&mut self.added, added, children.added),
            (&mut self.removed, removed, children.removed),
            (&mut self.modified, modified, children.modified),
        ];
        for (set, is_member, children) in sets {
            if is_member || !children.is_empty() {
                set.insert_node(element(), is_member, children);
            }
        }
    }
}

/// Compares two states of an object.
pub fn compare(schema: &Schema, old: &Value, new: &Value) -> Comparison {
    compare_values(Some(schema), Some(old), Some(new)).children
}

/// The diff of one node and its descendants.
#[derive(Default)]
struct NodeDiff {
    added: bool,
    removed: bool,
    modified: bool,
    children: Comparison,
}

fn compare_values(schema: Option<&Schema>, old: Option<&Value>, new: Option<&Value>) -> NodeDiff {
    let empty = Map::new();
    let mut diff = match (shape_of(schema, old), shape_of(schema, new)) {
        (Shape::Object(old_fields), Shape::Object(new_fields)) => {
            compare_objects(schema, (old_fields, new_fields), (true, true))
        }
        (Shape::Object(fields), _) if is_unset(new) => compare_objects(schema, (fields, &empty), (true, new.is_some())),
        (_, Shape::Object(fields)) if is_unset(old) => compare_objects(schema, (&empty, fields), (old.is_some(), true)),
        (Shape::List(old_items, identity), Shape::List(new_items, _)) => {
            compare_lists(schema, identity, old_items, new_items)
        }
        (Shape::List(items, identity), _) if is_unset(new) => compare_lists(schema, identity, items, &[]),
        (_, Shape::List(items, identity)) if is_unset(old) => compare_lists(schema, identity, &[], items),
        _ => NodeDiff { modified: old.is_some() && new.is_some() && old != new, ..NodeDiff::default() },
    };
    (diff.added, diff.removed) = (old.is_none() && new.is_some(), old.is_some() && new.is_none());
    diff
}

/// Compares two objects field by field. An object that does not exist has no implicit field values.
fn compare_objects(
    schema: Option<&Schema>,
    (old, new): (&Map<String, Value>, &Map<String, Value>),
    (old_exists, new_exists): (bool, bool),
) -> NodeDiff {
    let mut children = Comparison::default();
    let required = OnceCell::new();
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    for name in new.keys().chain(removed) {
        let implicit = |present: bool| present.then(|| implicit_value(schema, name, &required)).flatten();
        let old = old.get(name).or_else(|| implicit(old_exists));
        let new = new.get(name).or_else(|| implicit(new_exists));
        children.add_child(|| Element::field(name), compare_values(shape::field_schema(schema, name), old, new));
    }
    NodeDiff { children, ..NodeDiff::default() }
}

fn compare_lists(schema: Option<&Schema>, identity: ItemIdentity<'_>, old: &[Value], new: &[Value]) -> NodeDiff {
    let item_schema = shape::item_schema(schema);
    let (Some(old_items), Some(new_items)) =
        (group_by_key(identity, item_schema, old), group_by_key(identity, item_schema, new))
    else {
        // Treat the list as atomic if its items have no valid keys.
        return NodeDiff { modified: old != new, ..NodeDiff::default() };
    };
    let mut children = Comparison::default();
    let elements: BTreeSet<&Element> = old_items.keys().chain(new_items.keys()).collect();
    for element in elements {
        let diff = match (items_with_key(&old_items, element), items_with_key(&new_items, element)) {
            ([], [new]) => compare_values(item_schema, None, Some(new)),
            ([old], []) => compare_values(item_schema, Some(old), None),
            ([old], [new]) => compare_values(item_schema, Some(old), Some(new)),
            ([], _) => NodeDiff { added: true, ..NodeDiff::default() },
            (_, []) => NodeDiff { removed: true, ..NodeDiff::default() },
            (old, new) => NodeDiff { modified: old != new, ..NodeDiff::default() },
        };
        children.add_child(|| element.clone(), diff);
    }
    NodeDiff { children, ..NodeDiff::default() }
}

fn shape_of<'v>(schema: Option<&'v Schema>, value: Option<&'v Value>) -> Shape<'v> {
    value.map_or(Shape::Leaf, |value| shape(schema, value))
}

fn is_unset(value: Option<&Value>) -> bool {
    value.is_none_or(Value::is_null)
}

/// Returns the value that Go serializes for an unset field: `{}` for a struct and `null` for a required list or map.
/// `required` caches the names of the required fields.
fn implicit_value<'s>(
    schema: Option<&'s Schema>,
    name: &str,
    required: &OnceCell<BTreeSet<&'s str>>,
) -> Option<&'static Value> {
    static EMPTY: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));
    static NULL: Value = Value::Null;
    let schema = schema?;
    let field = schema.properties.get(name)?;
    if field.is_struct {
        return Some(&EMPTY);
    }
    let is_collection = field.items.is_some() || field.additional_properties.is_some();
    let is_required = || required.get_or_init(|| schema.required.iter().map(String::as_str).collect()).contains(name);
    (is_collection && is_required()).then_some(&NULL)
}

fn items_with_key<'g, 'v>(groups: &'g BTreeMap<Element, Vec<&'v Value>>, element: &Element) -> &'g [&'v Value] {
    groups.get(element).map_or(&[], Vec::as_slice)
}

/// Groups items by key. Stored lists can contain duplicate keys.
fn group_by_key<'v>(
    identity: ItemIdentity<'_>,
    item_schema: Option<&Schema>,
    items: &'v [Value],
) -> Option<BTreeMap<Element, Vec<&'v Value>>> {
    let mut groups: BTreeMap<Element, Vec<&Value>> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        groups.entry(shape::item_key(identity, item, item_schema, index).ok()?).or_default().push(item);
    }
    Some(groups)
}
