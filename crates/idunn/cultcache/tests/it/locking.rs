//! Lock timeouts, lock file permissions and concurrent writers.
//!
//! `state_file` returns a handle for the record file `state.cc`, and `put` commits one sample record to it.

use crate::records::{Counter, lamp, put, state_file};
use cultcache::{CommitError, File, LockError, Options};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, OpenOptions, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

#[test]
fn commit_times_out_while_the_lock_is_held() {
    let directory = tempfile::tempdir().unwrap();
    let path = state_file(&directory).path().to_owned();
    put(&state_file(&directory), "a", &lamp(1));
    let holder = OpenOptions::new().read(true).open(directory.path().join("state.cc.lock")).unwrap();
    flock(&holder, FlockOperation::NonBlockingLockShared).unwrap();
    let contender = File::new(path, Options { lock_wait: Duration::from_millis(20), ..Options::default() });
    let snapshot = contender.read().unwrap();
    let error = contender.commit(snapshot.change()).unwrap_err();
    assert!(matches!(error, CommitError::Lock(LockError::Held { .. })), "{error:?}");
    drop(holder);
    contender.commit(snapshot.change()).unwrap();
}

#[test]
fn directory_lock_survives_file_deletion_and_allows_commits() {
    let directory = tempfile::tempdir().unwrap();
    let path = state_file(&directory).path().to_owned();
    let contender = File::new(path, Options { lock_wait: Duration::ZERO, ..Options::default() });
    let directory_lock = contender.lock_directory().unwrap();
    assert!(matches!(contender.lock_directory(), Err(LockError::Held { .. })));
    put(&contender, "a", &lamp(1));
    for entry in fs::read_dir(directory.path()).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    assert!(matches!(contender.lock_directory(), Err(LockError::Held { .. })));
    drop(directory_lock);
    drop(contender.lock_directory().unwrap());
}

#[test]
fn permissive_lock_file_mode_is_reset() {
    let directory = tempfile::tempdir().unwrap();
    let lock = directory.path().join("state.cc.lock");
    fs::write(&lock, b"").unwrap();
    fs::set_permissions(&lock, Permissions::from_mode(0o666)).unwrap();
    put(&state_file(&directory), "a", &lamp(1));
    assert_eq!(lock.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn concurrent_writers_lose_no_update() {
    const WRITERS: u64 = 4;
    const ROUNDS: u64 = 50;
    let directory = tempfile::tempdir().unwrap();
    let options = Options { lock_wait: Duration::from_secs(120), ..Options::default() };
    let file = File::new(state_file(&directory).path(), options);
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| (0..ROUNDS).for_each(|_| increment(&file)));
        }
    });
    assert_eq!(file.read().unwrap().get::<Counter>("all").unwrap().unwrap().number, WRITERS * ROUNDS);
}

/// Increments the counter, retrying on conflict.
fn increment(file: &File) {
    loop {
        let snapshot = file.read().unwrap();
        let number = snapshot.get::<Counter>("all").unwrap().map_or(0, |count| count.number);
        let mut change = snapshot.change();
        change.put("all", &Counter { number: number + 1, padding: String::new() }).unwrap();
        match file.commit(change) {
            Ok(_) => return,
            Err(CommitError::Conflict(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
}
