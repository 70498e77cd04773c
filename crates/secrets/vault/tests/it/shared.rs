//! Encryption of a store that several servers share.

use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;
use store::{Error, KeyRange, Memory, Op, RangeOptions, Store, Txn};
use vault::{EncryptionError, SharedEncryption};

fn settings(directory: &Path, prefixes: &[&str]) -> SharedEncryption {
    let mut encryption = SharedEncryption::new(directory.join("key"), prefixes);
    encryption.generate_key = true;
    encryption
}

async fn put(store: &dyn Store, key: &str, value: impl Into<Bytes>) -> Result<(), Error> {
    let ops = vec![Op::Put { key: key.to_owned().into(), value: value.into() }];
    store.commit(Txn { conditions: Vec::new(), ops }).await.map(drop)
}

async fn value(store: &dyn Store, key: &str) -> Bytes {
    store.get(key.as_bytes(), None).await.unwrap().unwrap().value
}

#[tokio::test]
async fn a_key_is_generated_only_for_an_empty_store() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (ours, theirs) = (settings(first.path(), &["secret/"]), settings(second.path(), &["secret/"]));
    let raw = Arc::new(Memory::default());
    let store = ours.open(raw.clone()).await.unwrap();
    assert!(matches!(theirs.open(raw.clone()).await, Err(EncryptionError::MissingKey { .. })));
    let unlabelled = Arc::new(Memory::default());
    put(&*unlabelled, "secret/a", "plain").await.unwrap();
    assert!(matches!(theirs.open(unlabelled).await, Err(EncryptionError::Unlabelled)));
    assert!(!theirs.key_file.exists());

    // The label is neither listed nor deleted.
    let all_keys = KeyRange::prefix("");
    assert_eq!(store.range(&all_keys, RangeOptions::default()).await.unwrap().entries, []);
    store.commit(Txn { conditions: Vec::new(), ops: vec![Op::DeleteRange { range: all_keys.clone() }] }).await.unwrap();
    assert_eq!(raw.count(&all_keys, None).await, Ok(1));
}

#[tokio::test]
async fn an_interrupted_rotation_blocks_servers_and_resumes() {
    let directory = tempfile::tempdir().unwrap();
    let raw = Arc::new(Memory::default());
    let old_server = settings(directory.path(), &["secret/"]).open(raw.clone()).await.unwrap();
    let keys: Vec<_> = (0..150).map(|number| format!("secret/{number:03}")).chain(["added/a".to_owned()]).collect();
    for key in &keys {
        put(&*old_server, key, key.clone()).await.unwrap();
    }

    // A damaged value stops the rotation after its first transactions.
    let encryption = settings(directory.path(), &["secret/", "added/"]);
    put(&*raw, "secret/damaged", "not an envelope").await.unwrap();
    assert!(encryption.rotate(&*raw).await.unwrap_err().to_string().contains("cannot decrypt secret/damaged"));
    assert!(matches!(encryption.open(raw.clone()).await, Err(EncryptionError::RotationPending)));
    let old_key = encryption.status(&*raw).await.unwrap().store_key.unwrap();
    assert!(matches!(encryption.retire(&*raw, &old_key).await, Err(EncryptionError::RotationPending)));
    assert!(put(&*old_server, "secret/late", "v").await.unwrap_err().to_string().contains("was rotated"));

    raw.commit(Txn { conditions: Vec::new(), ops: vec![Op::Delete { key: "secret/damaged".into() }] }).await.unwrap();
    encryption.rotate(&*raw).await.unwrap();
    encryption.retire(&*raw, &old_key).await.unwrap();
    assert_eq!(encryption.status(&*raw).await.unwrap().keys.len(), 1);
    let store = encryption.open(raw.clone()).await.unwrap();
    for key in &keys {
        assert_eq!(value(&*store, key).await, *key);
        assert_ne!(value(&*raw, key).await, *key);
    }
    let oldest = RangeOptions { at: Some(store.compacted()), limit: None };
    assert_eq!(store.range(&KeyRange::prefix(""), oldest).await.unwrap().entries.len(), keys.len());
}
