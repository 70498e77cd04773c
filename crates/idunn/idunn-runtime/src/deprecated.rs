//! Deprecated aliases of renamed items.

/// The former name of [`MAX_REQUEST_BYTES`](crate::MAX_REQUEST_BYTES).
#[deprecated(note = "renamed to `MAX_REQUEST_BYTES`")]
pub const MOST_REQUEST_BYTES: usize = crate::MAX_REQUEST_BYTES;

/// The former name of [`MAX_RESPONSE_BYTES`](crate::MAX_RESPONSE_BYTES).
#[deprecated(note = "renamed to `MAX_RESPONSE_BYTES`")]
pub const MOST_ANSWER_BYTES: usize = crate::MAX_RESPONSE_BYTES;
