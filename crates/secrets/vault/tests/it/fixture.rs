//! An unencrypted store with secrets in its live data, history, free pages and write-ahead log.
//!
//! The tests of encryption at rest start from this etcd-like store. The first `Encryption::open` generates a key file
//! and encrypts the values under `secret/`. `snapshots` holds the original content at each revision, for comparison.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use store::{Entry, KeyRange, Op, RangeOptions, Revision, Store, Txn};
use tempfile::TempDir;
use vault::{Encryption, KEY_BYTES};

/// Every secret value contains this text.
pub(crate) const SECRET: &str = "confidential";

pub(crate) struct Fixture {
    pub(crate) encryption: Encryption,
    snapshots: Vec<Vec<Entry>>,
    pub(crate) directory: TempDir,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::in_directory(tempfile::tempdir().unwrap()).await
    }

    pub(crate) async fn in_directory(directory: TempDir) -> Self {
        let encryption = settings(directory.path());
        let store = store::Embedded::open(&encryption.directory, encryption.store_options).unwrap();
        for version in 0..4 {
            put(&store, "secret/a", &format!("{SECRET}-{version}").repeat(1000)).await;
        }
        store.compact(Revision(3)).await.unwrap();
        put(&store, "other/a", "public-value").await;
        put(&store, "secret/deleted", SECRET).await;
        store.commit(Txn { conditions: vec![], ops: vec![Op::Delete { key: "secret/deleted".into() }] }).await.unwrap();
        Self { encryption, snapshots: snapshots(&store).await, directory }
    }

    /// Opens the store, and checks its values and revisions at every retained revision.
    pub(crate) async fn open_and_verify(&self) {
        assert!(
            snapshots(&*self.encryption.open().unwrap()).await == self.snapshots,
            "the content should be unchanged"
        );
    }

    /// Returns the content of the store's files and of the key file.
    pub(crate) fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let entries = [self.directory.path(), &self.encryption.directory].map(|path| fs::read_dir(path).unwrap());
        let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    pub(crate) fn files_contain(&self, text: &str) -> bool {
        self.files().values().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
    }

    /// Adds a primary key to the key file, as the first step of a rotation does.
    pub(crate) fn append_key(&self) {
        let path = &self.encryption.key_file;
        fs::write(path, fs::read_to_string(path).unwrap() + &BASE64_STANDARD.encode([7; KEY_BYTES])).unwrap();
    }

    /// The ID of the encryption key that the store uses, or `None` while it is not encrypted.
    pub(crate) fn store_key(&self) -> Option<String> {
        self.encryption.status().unwrap().store_key
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.encryption.status().unwrap().keys
    }
}

pub(crate) fn settings(directory: &Path) -> Encryption {
    let mut encryption = Encryption::new(directory.join("store"), directory.join("key"), &["secret/"]);
    encryption.generate_key = true;
    encryption
}

pub(crate) async fn put(store: &dyn Store, key: &'static str, value: &str) {
    let ops = vec![Op::Put { key: key.into(), value: value.to_owned().into() }];
    store.commit(Txn { conditions: vec![], ops }).await.unwrap();
}

async fn snapshots(store: &dyn Store) -> Vec<Vec<Entry>> {
    let mut snapshots = Vec::new();
    for revision in store.compacted().0..=store.revision().0 {
        let options = RangeOptions { at: Some(Revision(revision)), limit: None };
        snapshots.push(store.range(&KeyRange::prefix(""), options).await.unwrap().entries);
    }
    snapshots
}
