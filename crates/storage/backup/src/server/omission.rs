//! The files that a backup lacks. The archive has one `Manifest` record for each.

use crate::archive::Record;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The cause for a file that must exist, but does not. Backups store this text.
pub(crate) const MISSING: &str = "the file is missing on the host; `admin missing-files` lists all of them";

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
    /// Whether the server had lost the file, so that an earlier backup may hold its only copy.
    #[must_use]
    pub fn is_missing_on_host(&self) -> bool {
        self.reason.contains(MISSING) || self.reason.contains(super::NOT_MOUNTED)
    }

    pub(crate) fn to_record(&self) -> Result<Record> {
        Ok(Record::Manifest(serde_json::to_vec(self).map_err(std::io::Error::other)?.into()))
    }

    pub(crate) fn parse(manifest: &[u8]) -> Result<Self> {
        serde_json::from_slice(manifest).map_err(|_| Error::Damaged("it has a record of an export"))
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}
