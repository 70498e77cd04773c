//! Finds the changes of a vault outside the store. Such a vault has no watch, so all its secrets are read and compared.

use crate::Result;
use crate::repository::timeline::change::deletion;
use crate::server::ExternalVault;
use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use std::collections::BTreeMap;
use store::{Entry, Revision};
use vault::Embedded;

/// The digests of the secrets in the last moment, by their keys.
#[derive(Clone, Default)]
pub(super) struct VaultDigests(BTreeMap<Bytes, [u8; SHA256_OUTPUT_LEN]>);

impl VaultDigests {
    /// Records an entry if it is a secret. Returns whether that has changed.
    pub(super) fn add(&mut self, entry: &Entry) -> bool {
        if !entry.key.starts_with(Embedded::KEY_PREFIX.as_bytes()) {
            return false;
        }
        let mut value = [0; SHA256_OUTPUT_LEN];
        value.copy_from_slice(digest(&SHA256, &entry.value).as_ref());
        self.0.insert(Bytes::copy_from_slice(&entry.key), value) != Some(value)
    }

    /// Returns the new digests, and the entries that lead to them.
    pub(super) async fn compare(mut self, vault: ExternalVault) -> Result<(Self, Vec<Entry>)> {
        let mut absent = self.0.clone();
        let mut changes = Vec::new();
        for path in vault.list().await? {
            let Some(entry) = vault.entry(&path, Revision(1)).await? else { continue };
            absent.remove(&entry.key);
            if self.add(&entry) {
                changes.push(entry);
            }
        }
        self.0.retain(|key, _| !absent.contains_key(key));
        changes.extend(absent.into_keys().map(deletion));
        Ok((self, changes))
    }
}
