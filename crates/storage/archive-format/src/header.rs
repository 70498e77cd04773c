//! The header of an archive.

use crate::{Error, Result};
use serde::{Deserialize, Serialize};

/// The type of an archive's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The objects and volumes of one cluster.
    Cluster,
    /// The store and the files of a server.
    Server,
}

impl Kind {
    /// Fails unless the archive is of the kind `expected`.
    ///
    /// # Errors
    /// [`Error::WrongKind`], which names the command for this archive.
    pub fn require(self, expected: Kind) -> Result<()> {
        match self {
            kind if kind == expected => Ok(()),
            Kind::Cluster => Err(Error::WrongKind("this is an export of one cluster; use `cluster import`")),
            Kind::Server => Err(Error::WrongKind(
                "this is a backup of a whole server, not an export of one cluster \
                                                  (CLI: use `admin restore`)",
            )),
        }
    }
}

/// The unencrypted start of an archive.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Header {
    /// The type of the archive's content.
    pub kind: Kind,
    /// When it was written.
    pub created_at: jiff::Timestamp,
    /// The ID of the key that encrypts it, if it is encrypted.
    pub key_id: Option<String>,
    /// The store revision of a backup.
    pub revision: Option<u64>,
    /// Random bytes, so that the blocks of one archive are not valid in another.
    pub nonce: [u8; 16],
}

impl Header {
    /// Calls [`Kind::require`] on the archive's kind.
    pub fn require(&self, expected: Kind) -> Result<()> {
        self.kind.require(expected)
    }
}
