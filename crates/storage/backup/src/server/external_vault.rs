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
    #[must_use]
    pub fn new(vault: Arc<dyn Vault>, reference_key: &'static str) -> Self {
        Self { vault, reference_key }
    }

    /// Whether the vault's secrets replace the store entry with this key.
    pub(super) fn replaces(&self, key: &[u8]) -> bool {
        key == self.reference_key.as_bytes()
    }

    /// Appends the secrets. A vault has no snapshots, so they may be newer than `revision`. This function blocks.
    pub(super) fn write(&self, writer: &mut Writer<impl Write>, revision: Revision, disk: &Disk) -> Result<()> {
        let runtime = Handle::current();
        let failed = |error: vault::Error| store::Error::Failed(format!("cannot back up the vault: {error}"));
        for path in runtime.block_on(self.vault.list("")).map_err(failed)? {
            disk.check_running()?;
            let Some(secret) = runtime.block_on(self.vault.get(&path)).map_err(failed)? else { continue };
            let (key, value) = ([Embedded::KEY_PREFIX, &path].concat().into(), secret.value.expose().to_vec());
            disk.reserve(value.len())?;
            writer.write(&Record::Entry(Entry { key, value: value.into(), created: revision, modified: revision }))?;
        }
        Ok(())
    }
}
