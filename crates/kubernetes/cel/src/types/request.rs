//! Size bounds derived from the request size limit, for schemas that declare no limit.
//!
//! The formulas match upstream and account for JSON punctuation.

const MAX_REQUEST_BYTES: u64 = 3 << 20;

/// Maximum string length, excluding quotes.
pub const MAX_TEXT: u64 = MAX_REQUEST_BYTES - 2;

/// Returns the maximum length of a list whose items each take at least `min_item_bytes` bytes.
pub fn max_items(min_item_bytes: u64) -> u64 {
    // The brackets take two bytes, and each item needs a comma.
    (MAX_REQUEST_BYTES - 2) / min_item_bytes.saturating_add(1)
}

/// Returns the maximum size of a map whose values each take at least `min_value_bytes` bytes.
pub fn max_entries(min_value_bytes: u64) -> u64 {
    // The braces take two bytes. Upstream assumes six per entry for the quoted key, colon and comma.
    (MAX_REQUEST_BYTES - 2) / min_value_bytes.saturating_add(6)
}
