//! What the writer of a definition is warned of: texts whose format nobody knows are not checked by it.

use super::super::value::{entries, list, text};
use crate::schema::is_known_format;
use serde_json::Value;
use std::collections::BTreeSet;

/// A warning for every unknown format that the definition did not have before.
pub(in super::super) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map(unknown).unwrap_or_default();
    let came = unknown(new).into_iter().filter(|format| !known.contains(*format));
    came.map(|format| format!("unrecognized format {format:?}")).collect()
}

fn unknown(definition: &Value) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    for version in list(&definition["spec"], "versions") {
        collect(&version["schema"]["openAPIV3Schema"], &mut found);
    }
    found
}

fn collect<'a>(schema: &'a Value, found: &mut BTreeSet<&'a str>) {
    let format = text(schema, "format");
    let is_new = text(schema, "type") == "string" && !format.is_empty() && !found.contains(format);
    if is_new && !is_known_format(format) {
        found.insert(format);
    }
    let below = ["additionalProperties", "items"].into_iter().filter_map(|key| schema.get(key));
    entries(schema, "properties").map(|(_, field)| field).chain(below).for_each(|below| collect(below, found));
}
