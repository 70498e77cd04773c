//! Matches list items to their old values for validation ratcheting: an update may keep an unchanged value that a
//! stricter schema now rejects.
//!
//! Source: the ratcheting of the Kubernetes documentation (CustomResourceDefinitions), and KEP-4008.

use super::{ListType, Schema};
use serde_json::Value;
use std::collections::HashMap;

/// Looks up the old value of each item in an updated list.
pub enum OldItems<'a> {
    /// Old and new items cannot be correlated.
    Unknown,
    /// Items are matched by index.
    ByPlace(&'a [Value]),
    /// Items are matched by their list map keys.
    ByKeys(&'a Schema, HashMap<String, &'a Value>),
}

impl Schema {
    /// Correlates `items` with the items of the `old` list.
    pub fn old_items<'a>(&'a self, items: &[Value], old: Option<&'a Value>) -> OldItems<'a> {
        let Some(old) = old.and_then(Value::as_array) else { return OldItems::Unknown };
        match self.list_type {
            _ if old == items => OldItems::ByPlace(old),
            Some(ListType::Map) => {
                OldItems::ByKeys(self, old.iter().map(|item| (self.map_key(item).to_string(), item)).collect())
            }
            None | Some(ListType::Set | ListType::Atomic) => OldItems::Unknown,
        }
    }
}

impl<'a> OldItems<'a> {
    /// Returns the old value of `item`, which is at `index` in the new list.
    pub fn of(&self, index: usize, item: &Value) -> Option<&'a Value> {
        match self {
            Self::Unknown => None,
            Self::ByPlace(old) => old.get(index),
            Self::ByKeys(schema, old) => old.get(&schema.map_key(item).to_string()).copied(),
        }
    }
}
