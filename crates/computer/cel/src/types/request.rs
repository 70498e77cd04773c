//! Size bounds derived from the request size limit, for schemas that declare no limit.
//!
//! The formulas match upstream and account for JSON punctuation.

const MAX_REQUEST_BYTES: u64 = 3 << 20;

/// Maximum string length, excluding quotes.
pub const MAX_TEXT: u64 = MAX_REQUEST_BYTES - 2;

/// Returns the maximum length of a list whose items each take at least `item` bytes.
#[must_use]
pub fn max_items(item: u64) -> u64 {
    (MAX_REQUEST_BYTES - 2) / item.saturating_add(1)
}

/// Returns the maximum size of a map whose values each take at least `value` bytes.
#[must_use]
pub fn max_entries(value: u64) -> u64 {
    (MAX_REQUEST_BYTES - 2) / value.saturating_add(6)
}
