//! Kills a process while it encrypts a plaintext store (migration), switches to a new key (rotation) and deletes the
//! old key (retirement). The store must then open with all its data, encrypted with the newest key.
//!
//! `store_key` is the ID of the encryption key in use, and `keys` lists the IDs in the key file, oldest first.

use crate::fixture::{Fixture, SECRET, settings};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// If set, the test runs as the child process on the fixture in this directory.
const CHILD_VARIABLE: &str = "VAULT_CRASH_DIRECTORY";
const TEST_NAME: &str = "crash::sigkill_during_a_key_change_loses_nothing";
const ROUNDS: u32 = 24;

fn migrate_rotate_and_retire(directory: &Path) {
    let encryption = settings(directory);
    drop(encryption.open().unwrap());
    let old = encryption.status().unwrap().store_key.unwrap();
    encryption.rotate().unwrap();
    encryption.retire(&old).unwrap();
}

#[tokio::test]
async fn sigkill_during_a_key_change_loses_nothing() {
    if let Some(directory) = std::env::var_os(CHILD_VARIABLE) {
        println!("ready");
        return migrate_rotate_and_retire(directory.as_ref());
    }
    // Spread the kills over the duration of an uninterrupted run.
    let fixture = Fixture::new().await;
    let started = Instant::now();
    migrate_rotate_and_retire(fixture.directory.path());
    let duration = started.elapsed();

    for round in (0..ROUNDS).step_by(test_support::rounds(4, 1)) {
        let fixture = Fixture::new().await;
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", TEST_NAME, "--nocapture"])
            .env(CHILD_VARIABLE, fixture.directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        assert!(BufReader::new(child.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().ends_with("ready")));
        std::thread::sleep(duration * round / ROUNDS);
        child.kill().unwrap();
        assert!(matches!(child.wait().unwrap().code(), None | Some(0)), "the child should succeed or be killed");

        fixture.open_and_verify().await;
        assert_eq!(fixture.store_key(), fixture.keys().pop());
        assert!(!fixture.files_contain(SECRET));
    }
}

#[tokio::test]
async fn partly_written_temporary_files_are_discarded() {
    let fixture = Fixture::new().await;
    let temporary = ["key.socialweb-tmp", "store/store.redb.new"].map(|name| fixture.directory.path().join(name));
    temporary.iter().for_each(|path| std::fs::write(path, "partial").unwrap());
    fixture.open_and_verify().await;
    assert!(!temporary.iter().any(|path| path.exists()));
}
