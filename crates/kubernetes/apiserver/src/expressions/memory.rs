//! Estimates the memory of CEL expressions before they are compiled.

use apimachinery::status::{FieldError, FieldErrorKind};

/// Maximum estimated memory of the expressions in one CRD, policy or webhook configuration.
pub(crate) const MAX_EXPRESSIONS_BYTES: usize = 32 << 20;
/// The memory of the smallest expression.
const BASE_BYTES: usize = 512;
/// The memory of a program per byte of its source.
const BYTES_PER_SOURCE_BYTE: usize = 32;
/// The memory of the largest regular expression that a program keeps compiled.
const PATTERN_BYTES: usize = 48 << 10;

/// The estimated memory of the compiled form of `source`.
pub(crate) fn estimate_memory(source: &str) -> usize {
    if source.is_empty() {
        return 0;
    }
    let patterns = source.matches("matches").count() + source.matches("find").count();
    BASE_BYTES + source.len() * BYTES_PER_SOURCE_BYTE + patterns * PATTERN_BYTES
}

/// The error for an object whose expressions exceed [`MAX_EXPRESSIONS_BYTES`].
pub(crate) fn memory_error(field: &str, bytes: usize) -> FieldError {
    let detail = format!(
        "the compiled CEL expressions would take about {bytes} bytes of memory, and the limit is \
         {MAX_EXPRESSIONS_BYTES}: use fewer or shorter expressions, and fewer regular expressions"
    );
    FieldError { kind: FieldErrorKind::Forbidden, field: field.to_owned(), value: None, detail }
}
