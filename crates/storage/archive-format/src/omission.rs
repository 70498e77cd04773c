//! The files that a backup lacks. The archive has one `Manifest` record for each.

use crate::stored_messages;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A file or directory that is missing, or could not be copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Omission {
    /// The path below the state directory. That of a cluster's file starts with `clusters/` and the logical cluster.
    pub path: String,
    /// The cause.
    pub reason: String,
}

impl Omission {
    /// Returns the omission of `path`.
    pub fn new(path: String, reason: String) -> Self {
        Self { path, reason }
    }

    /// Whether the server had lost the file or its end, so that an earlier backup may hold its only copy.
    pub fn is_missing_on_host(&self) -> bool {
        stored_messages::loss(&self.reason).is_some()
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}
