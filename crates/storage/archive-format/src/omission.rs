//! The files that a backup lacks. The archive has one `Manifest` record for each.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The cause for a file that must exist, but does not. Backups store this text.
pub const MISSING: &str = "the file is missing on the host; `admin missing-files` lists all of them";
/// The cause for a disk image that is shorter than it once was. Backups store this text.
#[doc(hidden)]
pub const TRUNCATED: &str = "the file is truncated on the host; `admin missing-files` lists all of them";
/// The cause for the directory `clusters` if it is not mounted. Backups store this text.
pub const NOT_MOUNTED: &str = "it is not the directory to which the server wrote its files; mount their disk there";

/// A file or directory that is missing, or could not be copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Omission {
    /// The path below the state directory. That of a cluster's file starts with `clusters/` and the logical cluster.
    pub path: String,
    /// The cause.
    pub reason: String,
}

impl Omission {
    /// Returns the omission of `path`.
    #[must_use]
    pub fn new(path: String, reason: String) -> Self {
        Self { path, reason }
    }

    /// Whether the server had lost the file or its end, so that an earlier backup may hold its only copy.
    #[must_use]
    pub fn is_missing_on_host(&self) -> bool {
        [MISSING, TRUNCATED, NOT_MOUNTED].iter().any(|cause| self.reason.contains(cause))
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}
