//! Building blocks of the printer columns.

use crate::builtin::common::value::{list_field, map_entries, str_field};
use crate::definition::{Cell, PrinterColumn};
use crate::table::{human_duration, translate_timestamp};
use jiff::Timestamp;
use serde_json::Value;

/// Placeholder for an empty cell.
pub(crate) const NONE: &str = "<none>";
/// Placeholder for an unknown value.
pub(crate) const UNKNOWN: &str = "<unknown>";

/// Computes a cell from an object and the current time.
pub(crate) type CellFn = fn(&Value, Timestamp) -> Value;

/// A column of strings.
pub(crate) fn string_column(name: &str, description: &str, cell: CellFn) -> PrinterColumn {
    column(name, "string", description, cell)
}

/// A column of numbers.
pub(crate) fn integer_column(name: &str, description: &str, cell: CellFn) -> PrinterColumn {
    column(name, "integer", description, cell)
}

fn column(name: &str, type_: &str, description: &str, cell: CellFn) -> PrinterColumn {
    PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: description.into(),
        priority: 0,
        cell: Cell::Function(cell),
    }
}

/// Marks a column as shown only by `kubectl get -o wide`.
pub(crate) fn wide_only(mut column: PrinterColumn) -> PrinterColumn {
    column.priority = 1;
    column
}

pub(crate) fn name_column() -> PrinterColumn {
    let description = "Name must be unique within a namespace.";
    let mut column = string_column("Name", description, |object, _| str_field(&object["metadata"], "name").into());
    column.format = "name".into();
    column
}

pub(crate) fn age_column() -> PrinterColumn {
    string_column("Age", "Time since the object was created.", |object, now| {
        translate_timestamp(&object["metadata"]["creationTimestamp"], now).into()
    })
}

/// `Containers`, `Images` and `Selector` of a workload, in wide output.
pub(crate) fn workload_columns() -> [PrinterColumn; 3] {
    [
        wide_only(string_column("Containers", "Names of each container in the template.", |object, _| {
            join_container_field(object, "name")
        })),
        wide_only(string_column("Images", "Images referenced by each container in the template.", |object, _| {
            join_container_field(object, "image")
        })),
        wide_only(string_column("Selector", "Label selector of the Pods.", |object, _| {
            format_selector(&object["spec"]["selector"]).into()
        })),
    ]
}

/// Joins `field` of all containers in a workload's template with commas.
pub(crate) fn join_container_field(workload: &Value, field: &str) -> Value {
    let containers = list_field(&workload["spec"]["template"]["spec"], "containers");
    containers.iter().map(|container| str_field(container, field)).collect::<Vec<_>>().join(",").into()
}

/// A `LabelSelector` as text.
pub(crate) fn format_selector(selector: &Value) -> String {
    if selector.is_null() {
        return NONE.into();
    }
    let mut parts = label_pairs(selector, "matchLabels");
    for expression in list_field(selector, "matchExpressions") {
        let key = str_field(expression, "key");
        let values: Vec<_> = list_field(expression, "values").iter().filter_map(Value::as_str).collect();
        parts.push(match str_field(expression, "operator") {
            "In" => format!("{key} in ({})", values.join(",")),
            "NotIn" => format!("{key} notin ({})", values.join(",")),
            "DoesNotExist" => format!("!{key}"),
            _ => key.to_owned(),
        });
    }
    join_or_none(&parts)
}

/// A map of labels as text.
pub(crate) fn format_labels(object: &Value, field: &str) -> String {
    join_or_none(&label_pairs(object, field))
}

fn label_pairs(object: &Value, field: &str) -> Vec<String> {
    map_entries(object, field).map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect()
}

/// A list as text; `<none>` for an empty one.
pub(crate) fn join_or_none<S: AsRef<str>>(parts: &[S]) -> String {
    if parts.is_empty() {
        return NONE.into();
    }
    parts.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(",")
}

/// A string, or `<none>`.
pub(crate) fn or_none(text: &str) -> Value {
    if text.is_empty() { NONE.into() } else { text.into() }
}

/// A count; zero when absent.
pub(crate) fn count_cell(object: &Value, field: &str) -> Value {
    object.get(field).and_then(Value::as_i64).unwrap_or(0).into()
}

/// Formats the time between two timestamps as a human-readable duration.
pub(crate) fn format_duration_between(from: &Value, to: Timestamp) -> Option<String> {
    let from: Timestamp = from.as_str()?.parse().ok()?;
    let duration = std::time::Duration::try_from(to.duration_since(from)).unwrap_or_default();
    Some(human_duration(duration))
}

/// Joins the first three items and appends the count of the rest.
pub(crate) fn join_truncated(items: &[String]) -> String {
    const MAX_SHOWN: usize = 3;
    let shown = join_or_none(&items[..items.len().min(MAX_SHOWN)]);
    match items.len().saturating_sub(MAX_SHOWN) {
        0 => shown,
        hidden_count => format!("{shown} + {hidden_count} more..."),
    }
}

/// The default columns: `Name` and `Created At`.
pub(crate) fn name_and_created_columns() -> Vec<PrinterColumn> {
    vec![name_column(), created_at_column()]
}

fn created_at_column() -> PrinterColumn {
    string_column("Created At", "When the object was created.", |object, _| {
        str_field(&object["metadata"], "creationTimestamp").into()
    })
}

/// A column of booleans.
pub(crate) fn boolean_column(name: &str, description: &str, cell: CellFn) -> PrinterColumn {
    let mut column = string_column(name, description, cell);
    column.type_ = "boolean".into();
    column
}
