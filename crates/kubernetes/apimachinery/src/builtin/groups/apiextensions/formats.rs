//! Warns about unknown string formats in a CRD, which validation ignores.

use crate::builtin::common::value::{list_field, map_entries, str_field};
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
    let mut formats = BTreeSet::new();
    for version in list_field(&crd["spec"], "versions") {
        collect_unknown_formats(&version["schema"]["openAPIV3Schema"], &mut formats);
    }
    formats
}

fn collect_unknown_formats<'a>(schema: &'a Value, formats: &mut BTreeSet<&'a str>) {
    let format = str_field(schema, "format");
    let is_new = str_field(schema, "type") == "string" && !format.is_empty() && !formats.contains(format);
    if is_new && !is_known_format(format) {
        formats.insert(format);
    }
    let nested = ["additionalProperties", "items"].into_iter().filter_map(|key| schema.get(key));
    map_entries(schema, "properties")
        .map(|(_, field)| field)
        .chain(nested)
        .for_each(|nested| collect_unknown_formats(nested, formats));
}
