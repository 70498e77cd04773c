//! The history of one secret, its changes and its encoding. There is no I/O.
//!
//! The encoding is a JSON [`Index`], a newline, and then the bytes of all values in the order of the index. Exports of
//! clusters contain it too.

use super::{Data, Error, MAX_VERSIONS, SecretVersion, VersionInfo, VersionState, validate_data};
use crate::{MAX_VALUE_BYTES, Secret};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

const FORMAT: u32 = 1;
/// Leaves space for a change of state, which can lengthen the index.
const MAX_ENCODED_BYTES: usize = MAX_VALUE_BYTES - 1024;
/// The largest integer that JSON clients read exactly.
const MAX_VERSION_NUMBER: u64 = (1 << 53) - 1;

#[derive(Deserialize)]
struct Index {
    format: u32,
    versions: Vec<IndexEntry>,
}

#[derive(Deserialize)]
struct IndexEntry {
    version: u64,
    created: Timestamp,
    state: VersionState,
    /// The length of each key's value.
    lengths: BTreeMap<String, usize>,
}

/// The retained versions of a secret.
pub(super) struct Record {
    path: String,
    /// Oldest first. Empty only if the secret does not exist.
    versions: Vec<(SecretVersion, VersionState)>,
}

impl Record {
    pub(super) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), versions: Vec::new() }
    }

    pub(super) fn history(&self) -> Vec<VersionInfo> {
        self.versions.iter().map(|(secret, state)| info(secret, *state)).collect()
    }

    /// Returns a readable version, by default the newest.
    pub(super) fn get(&self, version: Option<u64>) -> Result<SecretVersion, Error> {
        match &self.versions[self.position(version)?] {
            (secret, VersionState::Active) => Ok(secret.clone()),
            (secret, VersionState::Deleted) => Err(self.not_found(secret.version, "is deleted; undelete it first")),
            (secret, VersionState::Destroyed) => Err(self.not_found(secret.version, "was destroyed")),
        }
    }

    /// Adds a version, and drops the oldest ones that exceed the limits.
    pub(super) fn put(&mut self, data: Data, cas: Option<u64>, created: Timestamp) -> Result<VersionInfo, Error> {
        let (path, newest) = (&self.path, self.newest());
        if let Some(expected) = cas.filter(|expected| *expected != newest) {
            return Err(Error::Conflict(match (expected, newest) {
                (0, _) => format!("secret {path:?} already exists, at version {newest}"),
                (_, 0) => format!("secret {path:?} does not exist, so it is not at version {expected}"),
                _ => format!("secret {path:?} is at version {newest}, not {expected}; read it again and retry"),
            }));
        }
        if newest == MAX_VERSION_NUMBER {
            return Err(Error::Invalid(format!("secret {path:?} has no version numbers left; purge it")));
        }
        let secret = SecretVersion { version: newest + 1, created, data };
        let added = info(&secret, VersionState::Active);
        self.versions.push((secret, VersionState::Active));
        while self.versions.len() > MAX_VERSIONS || self.encode().expose().len() > MAX_ENCODED_BYTES {
            self.versions.remove(0);
        }
        Ok(added)
    }

    /// Deletes, undeletes or destroys versions, by default the newest. After an error, discard the record.
    pub(super) fn set_state(&mut self, versions: &[u64], target: VersionState) -> Result<(), Error> {
        let newest = [self.newest()];
        for &version in if versions.is_empty() { &newest[..] } else { versions } {
            let position = self.position(Some(version))?;
            let (secret, state) = &mut self.versions[position];
            match (*state, target) {
                (VersionState::Destroyed, VersionState::Active) => return Err(self.not_found(version, "was destroyed")),
                (VersionState::Destroyed, _) => {}
                (_, VersionState::Destroyed) => (secret.data, *state) = (Data::new(), target),
                _ => *state = target,
            }
        }
        Ok(())
    }

    pub(super) fn encode(&self) -> Secret {
        let entries = self.versions.iter().map(|(secret, state)| {
            let lengths: BTreeMap<_, _> = secret.data.iter().map(|(key, value)| (key, value.expose().len())).collect();
            json!({"version": secret.version, "created": secret.created, "state": state, "lengths": lengths})
        });
        let index = json!({"format": FORMAT, "versions": entries.collect::<Vec<_>>()}).to_string();
        let values = self.versions.iter().flat_map(|(secret, _)| secret.data.values()).map(Secret::expose);
        [index.as_bytes(), b"\n"].into_iter().chain(values).collect::<Vec<_>>().concat().into()
    }

    /// Reverses [`Self::encode`]. The input may come from an untrusted archive, so every limit is checked.
    pub(super) fn decode(path: &str, encoded: &[u8]) -> Result<Self, Error> {
        Self::try_decode(path, encoded).ok_or_else(|| Error::Unreadable(path.to_owned()))
    }

    fn try_decode(path: &str, encoded: &[u8]) -> Option<Self> {
        if encoded.len() > MAX_VALUE_BYTES {
            return None;
        }
        let newline = encoded.iter().position(|byte| *byte == b'\n')?;
        let index: Index = serde_json::from_slice(&encoded[..newline]).ok()?;
        if index.format != FORMAT || !(1..=MAX_VERSIONS).contains(&index.versions.len()) {
            return None;
        }
        let (mut record, mut values) = (Self::new(path), &encoded[newline + 1..]);
        for IndexEntry { version, created, state, lengths } in index.versions {
            let mut data = Data::new();
            for (key, length) in lengths {
                data.insert(key, values.split_off(..length)?.to_vec().into());
            }
            let valid = if state == VersionState::Destroyed { data.is_empty() } else { validate_data(&data).is_ok() };
            if !valid || version <= record.newest() || version > MAX_VERSION_NUMBER {
                return None;
            }
            record.versions.push((SecretVersion { version, created, data }, state));
        }
        values.is_empty().then_some(record)
    }

    /// The number of the newest version, or 0.
    fn newest(&self) -> u64 {
        self.versions.last().map_or(0, |(secret, _)| secret.version)
    }

    fn position(&self, version: Option<u64>) -> Result<usize, Error> {
        let Some((oldest, _)) = self.versions.first() else { return Err(Error::no_secret(&self.path)) };
        let version = version.unwrap_or(self.newest());
        self.versions.iter().position(|(secret, _)| secret.version == version).ok_or_else(|| {
            self.not_found(version, &format!("not found; it has versions {} to {}", oldest.version, self.newest()))
        })
    }

    fn not_found(&self, version: u64, reason: &str) -> Error {
        Error::NotFound(format!("version {version} of secret {:?} {reason}", self.path))
    }
}

fn info(secret: &SecretVersion, state: VersionState) -> VersionInfo {
    VersionInfo { version: secret.version, created: secret.created, state, keys: secret.data.keys().cloned().collect() }
}
