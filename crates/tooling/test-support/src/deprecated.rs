//! Deprecated aliases for renamed items.

use crate::WAIT_TIMEOUT;
use std::time::Duration;

/// The former name of [`WAIT_TIMEOUT`].
#[deprecated(note = "renamed to `WAIT_TIMEOUT`")]
pub const PATIENCE: Duration = WAIT_TIMEOUT;
