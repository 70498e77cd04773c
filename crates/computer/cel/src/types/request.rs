//! How large values can be that came in a request: the sizes for schemas that set no limit themselves.
//!
//! Source: the estimates of Kubernetes, which count the JSON text around a value, too.

/// The largest request, in bytes.
const REQUEST: u64 = 3 << 20;

/// The longest text, without its quotes.
pub const MAX_TEXT: u64 = REQUEST - 2;

/// The most items of a list, each of which takes at least `item` bytes.
#[must_use]
pub fn max_items(item: u64) -> u64 {
    (REQUEST - 2) / item.saturating_add(1)
}

/// The most entries of a map, each value of which takes at least `value` bytes.
#[must_use]
pub fn max_entries(value: u64) -> u64 {
    (REQUEST - 2) / value.saturating_add(6)
}
