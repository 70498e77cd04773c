//! Adds the secrets of an external vault to moments. Such a vault has no watch, so all secrets are read and compared.

use super::writer::Draft;
use crate::Result;
use crate::archive::Record;
use crate::repository::objects::Objects;
use crate::repository::timeline::Delay;
use crate::repository::timeline::change::deletion;
use crate::server::ExternalVault;
use bytes::Bytes;
use jiff::Timestamp;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use std::collections::BTreeMap;
use store::{Entry, Revision};
use tokio::task::JoinHandle;
use vault::Embedded;

const DELAY_PATH: &str = "vault";

/// The progress of an external vault.
pub(super) struct FollowedVault {
    vault: ExternalVault,
    digests: VaultDigests,
    comparison: Option<Comparison>,
    /// Whether another comparison must follow the running one.
    is_due: bool,
    saved_until: Timestamp,
    /// The error of the last comparison.
    error: Option<String>,
}

/// A comparison in the background. Dropping it cancels it.
struct Comparison {
    result: JoinHandle<Result<(VaultDigests, Vec<Entry>)>>,
    started_at: Timestamp,
}

impl Drop for Comparison {
    fn drop(&mut self) {
        self.result.abort();
    }
}

impl FollowedVault {
    pub(super) fn new(vault: ExternalVault, saved_until: Timestamp) -> Self {
        Self { vault, digests: VaultDigests::default(), comparison: None, is_due: false, saved_until, error: None }
    }

    /// Precedes the entries of the whole store, which include all secrets that were written before `started_at`.
    pub(super) fn restart(&mut self, started_at: Timestamp) {
        *self = Self::new(self.vault.clone(), started_at);
    }

    /// Notes an entry of the whole store.
    pub(super) fn observe(&mut self, entry: &Entry) {
        self.digests.add(entry);
    }

    pub(super) fn request_comparison(&mut self) {
        self.is_due = true;
    }

    /// Adds the result of a finished comparison to the draft, and starts the next one if it is due. This function blocks.
    pub(super) fn follow(&mut self, objects: &Objects, draft: &mut Draft, started_at: Timestamp) -> Result<()> {
        if let Some(mut finished) = self.comparison.take_if(|comparison| comparison.result.is_finished()) {
            let result = &mut finished.result;
            match objects.wait(async { Ok(result.await.map_err(std::io::Error::other)?) })? {
                Ok((digests, changes)) => {
                    changes.into_iter().try_for_each(|entry| draft.write(&Record::Entry(entry)))?;
                    self.digests = digests;
                    self.saved_until = finished.started_at;
                    self.error = None;
                }
                Err(error) => self.error = Some(error.to_string()),
            }
        }
        if self.is_due && self.comparison.is_none() {
            self.is_due = false;
            let result = runtime::spawn(self.digests.clone().compare(self.vault.clone()));
            self.comparison = Some(Comparison { result, started_at });
        }
        Ok(())
    }

    /// The timeline has the secrets that were written before this time.
    pub(super) fn saved_until(&self) -> Timestamp {
        self.saved_until
    }

    /// Returns a delay if the last comparison has failed.
    pub(super) fn delay(&self) -> Option<Delay> {
        let reason = self.error.clone()?;
        Some(Delay { path: DELAY_PATH.to_owned(), since: self.saved_until, reason: Some(reason) })
    }
}

/// The digests of the secrets in the last moment, by their keys.
#[derive(Clone, Default)]
struct VaultDigests(BTreeMap<Bytes, [u8; SHA256_OUTPUT_LEN]>);

impl VaultDigests {
    /// Records an entry if it is a secret. Returns whether that has changed.
    fn add(&mut self, entry: &Entry) -> bool {
        if !entry.key.starts_with(Embedded::KEY_PREFIX.as_bytes()) {
            return false;
        }
        let mut value = [0; SHA256_OUTPUT_LEN];
        value.copy_from_slice(digest(&SHA256, &entry.value).as_ref());
        self.0.insert(Bytes::copy_from_slice(&entry.key), value) != Some(value)
    }

    /// Returns the new digests, and the entries that lead to them.
    async fn compare(mut self, vault: ExternalVault) -> Result<(Self, Vec<Entry>)> {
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
