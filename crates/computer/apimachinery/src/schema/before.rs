//! What the parts of an object were before an update. What did not change is tolerated, although a schema that came
//! since refuses it.
//!
//! Source: the ratcheting of the Kubernetes documentation (CustomResourceDefinitions), and KEP-4008.

use super::{ListType, Schema};
use serde_json::Value;
use std::collections::HashMap;

/// What the items of a list were.
pub enum ItemsBefore<'a> {
    /// Nobody can tell.
    Unknown,
    /// What is at the same place in this list.
    ByPlace(&'a [Value]),
    /// What has the same keys.
    ByKeys(&'a Schema, HashMap<String, &'a Value>),
}

impl Schema {
    /// What the items of a list of this schema were, when the list was `old`.
    #[must_use]
    pub fn items_before<'a>(&'a self, items: &[Value], old: Option<&'a Value>) -> ItemsBefore<'a> {
        let Some(old) = old.and_then(Value::as_array) else { return ItemsBefore::Unknown };
        match self.list_type {
            _ if old == items => ItemsBefore::ByPlace(old),
            Some(ListType::Map) => {
                ItemsBefore::ByKeys(self, old.iter().map(|item| (self.map_key(item).to_string(), item)).collect())
            }
            None | Some(ListType::Set | ListType::Atomic) => ItemsBefore::Unknown,
        }
    }
}

impl<'a> ItemsBefore<'a> {
    /// What the item at a place of the new list was.
    #[must_use]
    pub fn of(&self, index: usize, item: &Value) -> Option<&'a Value> {
        match self {
            Self::Unknown => None,
            Self::ByPlace(old) => old.get(index),
            Self::ByKeys(schema, old) => old.get(&schema.map_key(item).to_string()).copied(),
        }
    }
}
