//! Warns about unknown string formats in a CRD, which validation ignores.

use crate::builtin::common::value::{entries, list, text};
use crate::schema::is_known_format;
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns a warning for each unknown format that `old` did not use.
pub(crate) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let previous = old.map(unknown_formats).unwrap_or_default();
    let added = unknown_formats(new).into_iter().filter(|format| !previous.contains(*format));
    added.map(|format| format!("unrecognized format {format:?}")).collect()
}

fn unknown_formats(crd: &Value) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    for version in list(&crd["spec"], "versions") {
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
    let nested = ["additionalProperties", "items"].into_iter().filter_map(|key| schema.get(key));
    entries(schema, "properties").map(|(_, field)| field).chain(nested).for_each(|nested| collect(nested, found));
}
