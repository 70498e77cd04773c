//! Adds the secrets of a vault outside the store, such as OpenBao, to a backup.
//!
//! They are written as entries of the embedded vault, so the backup can be restored without the original vault.

use crate::archive::{Record, Writer};
use crate::{Disk, Result};
use std::io::Write;
use std::sync::Arc;
use store::{Entry, Revision};
use tokio::runtime::Handle;
use vault::{Embedded, Vault};

/// A vault that does not keep its secrets in the store.
#[derive(Clone)]
pub struct ExternalVault {
    vault: Arc<dyn Vault>,
    reference_key: &'static str,
}

impl ExternalVault {
    /// `reference_key` is the store key that records that `vault` holds the secrets. The backup omits it.
    pub fn new(vault: Arc<dyn Vault>, reference_key: &'static str) -> Self {
        Self { vault, reference_key }
    }

    /// Whether the vault's secrets replace the store entry with this key.
    pub(crate) fn replaces(&self, key: &[u8]) -> bool {
        key == self.reference_key.as_bytes()
    }

    /// Appends the secrets. A vault has no snapshots, so they may be newer than `revision`. This function blocks.
    pub(super) fn write(&self, writer: &mut Writer<impl Write>, revision: Revision, disk: &Disk) -> Result<()> {
        let runtime = Handle::current();
        for path in runtime.block_on(self.list())? {
            disk.check_running()?;
            let Some(entry) = runtime.block_on(self.entry(&path, revision))? else { continue };
            disk.reserve(entry.value.len())?;
            writer.write(&Record::Entry(entry))?;
        }
        Ok(())
    }

    /// Lists the paths of all secrets.
    pub(crate) async fn list(&self) -> Result<Vec<String>> {
        Ok(self.vault.list("").await.map_err(failed)?)
    }

    /// Returns a secret as an entry of the embedded vault, unless it has been deleted.
    pub(crate) async fn entry(&self, path: &str, revision: Revision) -> Result<Option<Entry>> {
        let Some(secret) = self.vault.get(path).await.map_err(failed)? else { return Ok(None) };
        let key = [Embedded::KEY_PREFIX, path].concat().into();
        Ok(Some(Entry { key, value: secret.value.expose().to_vec().into(), created: revision, modified: revision }))
    }
}

fn failed(error: vault::Error) -> store::Error {
    store::Error::Failed(format!("cannot back up the vault: {error}"))
}
