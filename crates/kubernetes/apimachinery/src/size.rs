//! Estimates the size of JSON values without encoding or copying them.

use serde_json::Value;
use std::ops::AddAssign;

/// The memory of a tree node, which an object allocates for its first field.
pub(crate) const MAP_NODE_BYTES: usize = 640;
/// The memory of a field in a large object, whose tree nodes are about half full.
const FIELD_BYTES: usize = 96;
/// The assumed length of a number, a boolean or null.
const SCALAR_BYTES: usize = 4;

/// The approximate size of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The length as JSON.
    pub encoded_bytes: usize,
    /// The heap memory as a [`Value`]. Many small objects take about 100 times their encoded length.
    pub decoded_bytes: usize,
}

impl Size {
    /// Measures `value`.
    pub fn of(value: &Value) -> Self {
        match value {
            Value::String(text) => Self { encoded_bytes: text.len() + 2, decoded_bytes: text.len() },
            Value::Array(items) => {
                let mut size = Self { encoded_bytes: items.len() + 1, decoded_bytes: size_of_val(items.as_slice()) };
                items.iter().for_each(|item| size += Self::of(item));
                size
            }
            Value::Object(fields) => {
                let mut size =
                    Self { encoded_bytes: 2, decoded_bytes: if fields.is_empty() { 0 } else { MAP_NODE_BYTES } };
                for (name, value) in fields {
                    size += Self::of_field_name(name);
                    size += Self::of(value);
                }
                size
            }
            _ => Self { encoded_bytes: SCALAR_BYTES, decoded_bytes: 0 },
        }
    }

    /// The size of a field without its value.
    pub(crate) fn of_field_name(name: &str) -> Self {
        Self { encoded_bytes: name.len() + 4, decoded_bytes: name.len() + FIELD_BYTES }
    }

    /// One figure to compare with a limit on encoded bytes: the encoded length, or an eighth of the memory if that is
    /// more.
    pub fn weight(self) -> usize {
        self.encoded_bytes.max(self.decoded_bytes / 8)
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.encoded_bytes += other.encoded_bytes;
        self.decoded_bytes += other.decoded_bytes;
    }
}

/// Whether `value` is longer than about `max_bytes` as JSON. Takes time in proportion to `max_bytes` at most.
pub(crate) fn exceeds(value: &Value, max_bytes: usize) -> bool {
    bytes_left_after(value, max_bytes).is_none()
}

fn bytes_left_after(value: &Value, bytes_left: usize) -> Option<usize> {
    let bytes_left = bytes_left.checked_sub(SCALAR_BYTES)?;
    match value {
        Value::String(text) => bytes_left.checked_sub(text.len()),
        Value::Array(items) => items.iter().try_fold(bytes_left, |left, item| bytes_left_after(item, left)),
        Value::Object(fields) => fields
            .iter()
            .try_fold(bytes_left, |left, (name, value)| bytes_left_after(value, left.checked_sub(name.len())?)),
        _ => Some(bytes_left),
    }
}
