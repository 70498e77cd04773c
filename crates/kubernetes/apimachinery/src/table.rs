//! Renders `meta.k8s.io/v1` Tables for `kubectl get`.

mod duration;
mod path;
#[cfg(test)]
mod tests;

pub use duration::human_duration;
pub(crate) use duration::translate_timestamp;
pub use path::JsonPath;

use crate::definition::{Cell, PrinterColumn, ResourceDefinition};
use crate::size::Size;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Maximum number of printer columns. Further ones are not shown.
const MAX_COLUMNS: usize = 64;
/// The text that a row's path columns may always have. Beyond it, they are limited to twice the size of the object.
const MIN_ROW_BYTES: usize = 1 << 10;

/// How much of the object a row carries (query parameter `includeObject`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum IncludeObject {
    /// Nothing.
    None,
    /// `PartialObjectMetadata`.
    #[default]
    Metadata,
    /// The object.
    Object,
}

impl IncludeObject {
    /// Reads the query parameter; `None` for a value that is not allowed.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "None" => Some(Self::None),
            "" | "Metadata" => Some(Self::Metadata),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

/// Renders a Table. The caller sets `metadata` (`resourceVersion`, `continue`,
/// `remainingItemCount`). A definition without a column of format `name` gets `Name` in front; one
/// without any column gets `Age`, too.
pub fn render<'a>(
    definition: &ResourceDefinition,
    objects: impl IntoIterator<Item = &'a Value>,
    now: Timestamp,
    include: IncludeObject,
) -> Value {
    with_columns(&definition.columns, objects, now, include)
}

/// Like [`render`], with an explicit list of columns.
pub fn with_columns<'a>(
    printer_columns: &[PrinterColumn],
    objects: impl IntoIterator<Item = &'a Value>,
    now: Timestamp,
    include: IncludeObject,
) -> Value {
    let mut columns = Vec::new();
    if !printer_columns.iter().any(|column| column.format == "name") {
        columns.push(Column {
            definition: column_definition("Name", "string", "name", NAME_DESCRIPTION, 0),
            type_: "string",
            source: CellSource::path(".metadata.name"),
        });
    }
    columns.extend(printer_columns.iter().take(MAX_COLUMNS).map(Column::new));
    if printer_columns.is_empty() {
        columns.push(Column {
            definition: column_definition("Age", "date", "", AGE_DESCRIPTION, 0),
            type_: "date",
            source: CellSource::path(".metadata.creationTimestamp"),
        });
    }
    let rows: Vec<Value> = objects.into_iter().map(|object| render_row(&columns, object, now, include)).collect();
    let definitions: Vec<Value> = columns.into_iter().map(|column| column.definition).collect();
    json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "columnDefinitions": definitions, "rows": rows})
}

const NAME_DESCRIPTION: &str = "The name of the object, unique among the objects of its kind in its namespace.";
const AGE_DESCRIPTION: &str = "Time since the object was created.";

struct Column<'a> {
    definition: Value,
    type_: &'a str,
    source: CellSource,
}

enum CellSource {
    Path(Option<JsonPath>),
    Function(fn(&Value, Timestamp) -> Value),
}

impl CellSource {
    /// An invalid path yields null cells.
    fn path(text: &str) -> Self {
        Self::Path(JsonPath::parse(text).ok())
    }
}

impl<'a> Column<'a> {
    fn new(column: &'a PrinterColumn) -> Self {
        let source = match &column.cell {
            Cell::Path(path) => CellSource::path(path),
            Cell::Function(function) => CellSource::Function(*function),
        };
        let definition =
            column_definition(&column.name, &column.type_, &column.format, &column.description, column.priority);
        Self { definition, type_: &column.type_, source }
    }

    fn cell(&self, object: &Value, now: Timestamp) -> Value {
        match &self.source {
            CellSource::Function(function) => function(object, now),
            CellSource::Path(path) => {
                let value = path.as_ref().and_then(|path| path.first(object)).unwrap_or(&Value::Null);
                convert_cell(value, self.type_, now)
            }
        }
    }
}

fn column_definition(name: &str, type_: &str, format: &str, description: &str, priority: i32) -> Value {
    json!({"name": name, "type": type_, "format": format, "description": description, "priority": priority})
}

/// Converts a value to the column's type, or to null on a type mismatch.
fn convert_cell(value: &Value, type_: &str, now: Timestamp) -> Value {
    match (type_, value) {
        (_, Value::Null) => Value::Null,
        ("date", value) => translate_timestamp(value, now).into(),
        ("integer", Value::Number(number)) => match number.as_f64() {
            // Truncate floats; kubectl does not show the fraction in integer columns.
            Some(float) if number.is_f64() => Value::from(float.trunc()),
            _ => value.clone(),
        },
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("string", Value::String(_)) => value.clone(),
        ("string", value) => value.to_string().into(),
        _ => Value::Null,
    }
}

fn render_row(columns: &[Column<'_>], object: &Value, now: Timestamp, include: IncludeObject) -> Value {
    // Any number of columns can select the same large value.
    let (mut cells, mut text_bytes, mut object_bytes) = (Vec::with_capacity(columns.len()), 0, None);
    for column in columns {
        let is_full = matches!(column.source, CellSource::Path(_))
            && text_bytes > MIN_ROW_BYTES
            && text_bytes > 2 * *object_bytes.get_or_insert_with(|| Size::of(object).encoded_bytes);
        let cell = if is_full { Value::Null } else { column.cell(object, now) };
        text_bytes += cell.as_str().map_or(0, str::len);
        cells.push(cell);
    }
    let included = match include {
        IncludeObject::None => return json!({ "cells": cells }),
        IncludeObject::Object => object.clone(),
        IncludeObject::Metadata => json!({
            "kind": "PartialObjectMetadata",
            "apiVersion": "meta.k8s.io/v1",
            "metadata": object.get("metadata").cloned().unwrap_or_default(),
        }),
    };
    json!({"cells": cells, "object": included})
}
