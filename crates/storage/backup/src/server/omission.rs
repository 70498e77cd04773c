//! The files that a backup lacks. The archive has one `Manifest` record for each.

use crate::archive::Record;
use crate::{Error, Result};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A file or directory of one cluster that could not be copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Omission {
    /// The path below the state directory, which starts with `clusters/` and the name of the logical cluster.
    pub path: String,
    /// The cause.
    pub reason: String,
}

impl Omission {
    pub(super) fn to_record(&self) -> Result<Record> {
        Ok(Record::Manifest(serde_json::to_vec(self).map_err(std::io::Error::other)?.into()))
    }

    pub(super) fn parse(manifest: &[u8]) -> Result<Self> {
        serde_json::from_slice(manifest).map_err(|_| Error::Damaged("it has a record of an export"))
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.reason)
    }
}
