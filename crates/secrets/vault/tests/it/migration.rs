//! Encrypting an existing store.
//!
//! The fixture is a plaintext store with `SECRET` in its values under `secret/`. `open_and_verify` opens it with
//! encryption, which rewrites the data file if needed, and checks that the content is unchanged. The *label* is the
//! file header that describes the encryption.

use crate::fixture::{Fixture, SECRET, put};
use futures_util::StreamExt as _;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use store::embedded::{Offline, Options};
use store::{KeyRange, Revision};
use vault::EncryptionError;

#[tokio::test]
async fn migration_keeps_the_content_and_leaves_no_plaintext() {
    let fixture = Fixture::new().await;
    assert!(fixture.files_contain(SECRET));
    fixture.open_and_verify().await;
    let data_file = File::open(fixture.encryption.directory.join("store.redb")).unwrap();
    put(&*fixture.encryption.open().unwrap(), "secret/new", SECRET).await;
    assert_eq!(data_file.metadata().unwrap().nlink(), 1, "the second open should not rewrite the store");
    assert!(!fixture.files_contain(SECRET));
    assert!(fixture.files_contain("public-value"));
}

#[tokio::test]
async fn a_new_prefix_is_migrated_and_an_old_one_stays_encrypted() {
    let mut fixture = Fixture::new().await;
    fixture.open_and_verify().await;
    fixture.encryption.prefixes = vec!["other/".to_owned()];
    fixture.open_and_verify().await;
    assert!(!fixture.files_contain(SECRET) && !fixture.files_contain("public-value"));
}

#[tokio::test]
async fn plaintext_under_an_encrypted_prefix_fails_reads_and_ends_watches() {
    let fixture = Fixture::new().await;
    fixture.open_and_verify().await;
    put(&store::Embedded::open(&fixture.encryption.directory, Options::default()).unwrap(), "secret/b", "plain").await;
    let store = fixture.encryption.open().unwrap();
    let error = store.get(b"secret/b", None).await.unwrap_err();
    assert!(error.to_string().contains("cannot decrypt secret/b"), "{error}");
    let watch = store.watch(&KeyRange::prefix("s"), Revision(store.revision().0 - 1)).await.unwrap();
    assert_eq!(watch.take(2).collect::<Vec<_>>().await, [Err(error)]);
}

#[tokio::test]
async fn a_newer_encryption_format_is_rejected_unchanged() {
    let fixture = Fixture::new().await;
    let label = br#"{"version":2,"keyId":"0","prefixes":[]}"#;
    Offline::lock(&fixture.encryption.directory, Options::default())
        .unwrap()
        .rewrite(label, |_, value| Ok(value))
        .unwrap();
    let before = fixture.files();
    assert!(matches!(fixture.encryption.open(), Err(EncryptionError::UnknownFormat)));
    assert!(fixture.files() == before);
}
