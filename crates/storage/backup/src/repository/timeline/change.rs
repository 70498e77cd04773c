//! The content of a moment, which is an [archive](crate::archive) whose records apply in order.
//!
//! | Record | Meaning |
//! | --- | --- |
//! | `Entry` | Writes a key of the store, or deletes it if its revisions are zero |
//! | `File` | Creates or resizes a file, and selects it |
//! | `Data` | The IDs of consecutive chunks of the selected file. [`HOLE`](super::chunk_map::HOLE) stands for zeros |
//! | `Manifest` | A [`Change`] |

use super::MomentInfo;
use crate::archive::Record;
use crate::{Error, Result};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use store::{Entry, Revision};

/// A change that has no record type of its own.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::repository) enum Change {
    /// Deletes all keys. The whole store follows.
    ClearStore,
    RemoveFile(String),
    /// A pack with chunks of the selected file.
    Pack(ChangePack),
    /// The selected file had this content while it had this [stamp](compute_api::changes::stamp) on the host.
    Stamp(String),
    /// The last record.
    End(MomentInfo),
}

/// A pack in the directory `changes`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::repository) struct ChangePack {
    pub(in crate::repository) path: String,
    pub(in crate::repository) size: u64,
}

impl Change {
    pub(in crate::repository) fn to_record(&self) -> Result<Record> {
        Ok(Record::Manifest(serde_json::to_vec(self).map_err(std::io::Error::other)?.into()))
    }

    pub(in crate::repository) fn parse(json: &[u8]) -> Result<Self> {
        let unknown = |_| Error::Repository("the continuous backup has a change that needs a newer release".to_owned());
        serde_json::from_slice(json).map_err(unknown)
    }
}

/// Returns the entry that deletes `key`.
pub(in crate::repository) fn deletion(key: Bytes) -> Entry {
    Entry { key, value: Bytes::new(), created: Revision(0), modified: Revision(0) }
}

pub(in crate::repository) fn is_deletion(entry: &Entry) -> bool {
    entry.modified == Revision(0)
}
