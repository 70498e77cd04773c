//! Tests of the key file for encryption at rest, of rotating to a new key, and of retiring (deleting) an old one.
//!
//! The fixture starts as a plaintext store. `open_and_verify` encrypts it, generating a key file if needed, and checks
//! its content. `store_key` is the ID of the key in use, and `append_key` simulates an interrupted rotation.

use crate::fixture::{Fixture, settings};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use vault::{EncryptionError as Error, generate_key_file};

#[tokio::test]
async fn an_unusable_key_file_changes_nothing() {
    let fixture = Fixture::new().await;
    fixture.open_and_verify().await;
    let (encryption, id) = (&fixture.encryption, fixture.store_key().unwrap());
    let assert_rejected = |message: &str| {
        let before = fixture.files();
        for result in
            [encryption.open().map(drop), encryption.status().map(drop), encryption.rotate(), encryption.retire(&id)]
        {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        assert!(fixture.files() == before, "no file should change");
    };
    let path = &encryption.key_file;
    let original = fs::read(path).unwrap();

    fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
    assert_rejected("mode 0644");
    fs::remove_file(path).unwrap();
    assert_rejected(&format!("encrypted with key {id}, but the key file {} does not exist", path.display()));
    let other_id = generate_key_file(path).unwrap();
    assert_rejected(&format!("contains only {other_id}"));
    // Truncate the file in the middle of the key, which is on line 2.
    fs::write(path, &original[..original.len() - 35]).unwrap();
    assert_rejected("line 2");
    fs::write(path, "").unwrap();
    assert_rejected("contains no key");

    fs::write(path, original).unwrap();
    assert!(matches!(generate_key_file(path), Err(Error::KeyFileExists { .. })));
    fixture.open_and_verify().await;
}

#[test]
fn errors_do_not_create_a_store_or_a_key_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut encryption = settings(directory.path());
    encryption.generate_key = false;
    assert!(matches!(encryption.open(), Err(Error::NoKeyFile { .. })));
    assert!(matches!(encryption.rotate(), Err(Error::NotEncrypted(_))));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[tokio::test]
async fn a_key_can_be_retired_only_after_its_rotation() {
    let fixture = Fixture::new().await;
    let encryption = &fixture.encryption;
    let store = encryption.open().unwrap();
    let old = fixture.store_key().unwrap();
    assert!(matches!(encryption.rotate(), Err(Error::Store(store::Error::Locked { .. }))));
    assert!(matches!(encryption.retire(&old), Err(Error::KeyInUse(_))));
    assert!(matches!(encryption.retire("0000"), Err(Error::UnknownKey(_))));
    drop(store);

    fixture.append_key();
    assert!(matches!(encryption.retire(&old), Err(Error::RotationPending)));
    encryption.rotate().unwrap();
    encryption.retire(&old).unwrap();
    assert_eq!(fixture.keys(), [fixture.store_key().unwrap()], "finishing a rotation should add no further key");
    fixture.open_and_verify().await;
}

#[tokio::test]
async fn rotation_follows_a_symbolic_link_and_keeps_the_mode() {
    let (fixture, outside) = (Fixture::new().await, tempfile::tempdir().unwrap());
    let target = outside.path().join("key");
    symlink(&target, &fixture.encryption.key_file).unwrap();
    assert!(matches!(fixture.encryption.open(), Err(Error::NoKeyFile { .. })));
    let old = generate_key_file(&target).unwrap();
    fs::set_permissions(&target, Permissions::from_mode(0o440)).unwrap();
    fixture.open_and_verify().await;

    fixture.encryption.rotate().unwrap();
    assert_eq!(fixture.keys(), [old, fixture.store_key().unwrap()]);
    assert!(fixture.encryption.key_file.is_symlink());
    assert_eq!(fs::metadata(&target).unwrap().mode() & 0o777, 0o440);
    fixture.open_and_verify().await;
}
