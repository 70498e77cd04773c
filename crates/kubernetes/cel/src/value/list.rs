//! Lists, and how they are concatenated.

use super::{Key, Text, Value, container_depth};
use crate::budget::Budget;
use crate::error::Error;
use crate::types::{ListType, Merge};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// A list, either borrowed from a document or built by an expression.
#[derive(Clone, Debug)]
pub struct List<'a>(Repr<'a>);

#[derive(Clone, Debug)]
enum Repr<'a> {
    Json { items: &'a [serde_json::Value], type_: Arc<ListType> },
    Owned(Arc<Owned<'a>>),
}

#[derive(Debug)]
struct Owned<'a> {
    items: Vec<Value<'a>>,
    merge: Merge,
    depth: u32,
}

impl<'a> List<'a> {
    /// A list of `items`.
    pub fn new(items: Vec<Value<'a>>) -> Self {
        Self::with_merge(items, Merge::Atomic)
    }

    fn with_merge(items: Vec<Value<'a>>, merge: Merge) -> Self {
        Self(Repr::Owned(Arc::new(Owned { depth: container_depth(items.iter()), items, merge })))
    }

    pub(super) fn from_json(items: &'a [serde_json::Value], type_: Arc<ListType>) -> Self {
        Self(Repr::Json { items, type_ })
    }

    /// How many items it has.
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Json { items, .. } => items.len(),
            Repr::Owned(owned) => owned.items.len(),
        }
    }

    /// Whether it has no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the item at `index`, or an error if it does not match the schema.
    pub fn get(&self, index: usize) -> Option<Result<Value<'a>, Error>> {
        match &self.0 {
            Repr::Json { items, type_ } => Some(Value::from_json(items.get(index)?, &type_.item)),
            Repr::Owned(owned) => owned.items.get(index).cloned().map(Ok),
        }
    }

    /// All items, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<Value<'a>, Error>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// See [`Value::depth`].
    pub(super) fn depth(&self) -> usize {
        match &self.0 {
            Repr::Json { .. } => 0,
            Repr::Owned(owned) => owned.depth as usize,
        }
    }

    /// How it is compared and concatenated.
    pub(super) fn merge(&self) -> &Merge {
        match &self.0 {
            Repr::Json { type_, .. } => &type_.merge,
            Repr::Owned(owned) => &owned.merge,
        }
    }

    /// Concatenates two lists according to this list's type.
    pub(crate) fn concat(&self, other: &Self, budget: &mut Budget) -> Result<Self, Error> {
        let merge = self.merge().clone();
        let mut items = Vec::with_capacity(self.len() + other.len());
        if merge == Merge::Atomic {
            for item in self.iter().chain(other.iter()) {
                items.push(item?);
            }
            return Ok(Self::with_merge(items, merge));
        }
        let mut positions = BTreeMap::new();
        for item in self.iter().chain(other.iter()) {
            let item = item?;
            match positions.entry(item_key(&item, &merge, budget)?) {
                Entry::Vacant(entry) => {
                    entry.insert(items.len());
                    items.push(item);
                }
                // Replace the item with the same key. For a set, this changes nothing.
                Entry::Occupied(entry) => items[*entry.get()] = item,
            }
        }
        Ok(Self::with_merge(items, merge))
    }
}

/// Returns the key that identifies an item of a `set` or `map` list.
pub(super) fn item_key(item: &Value<'_>, merge: &Merge, budget: &mut Budget) -> Result<String, Error> {
    budget.charge(1)?;
    let Merge::Map(keys) = merge else { return Ok(item.to_json(budget)?.to_string()) };
    let mut values = Vec::with_capacity(keys.len());
    for key in keys {
        let value = match item {
            Value::Object(object) => object.get_or_dyn(key),
            Value::Map(map) => map.get(&Key::String(Text::from(key.as_str()))),
            _ => None,
        };
        values.push(value.unwrap_or(Ok(Value::Null))?.to_json(budget)?);
    }
    Ok(serde_json::Value::Array(values).to_string())
}
