//! Writers wait for each other, but not for ever, and nobody else can make them wait.

use crate::records::{Count, file, lamp, put};
use cultcache::{CommitError, File, LockError, Options};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, OpenOptions, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

#[test]
fn a_writer_waits_for_another_for_a_bounded_time() {
    let directory = tempfile::tempdir().unwrap();
    let path = file(&directory).path().to_owned();
    put(&file(&directory), "a", &lamp(1));
    let holder = OpenOptions::new().read(true).open(directory.path().join("state.cc.lock")).unwrap();
    flock(&holder, FlockOperation::NonBlockingLockShared).unwrap();
    let hasty = File::new(path, Options { lock_wait: Duration::from_millis(20), ..Options::default() });
    let snapshot = hasty.read().unwrap();
    let refused = hasty.commit(snapshot.change()).unwrap_err();
    assert!(matches!(refused, CommitError::Lock(LockError::Held { .. })), "{refused:?}");
    drop(holder);
    hasty.commit(snapshot.change()).unwrap();
}

#[test]
fn one_process_acts_by_a_file_whatever_is_removed_and_others_still_write_to_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = file(&directory).path().to_owned();
    let hasty = File::new(path, Options { lock_wait: Duration::ZERO, ..Options::default() });
    let claim = hasty.claim().unwrap();
    assert!(matches!(hasty.claim(), Err(LockError::Held { .. })));
    put(&hasty, "a", &lamp(1));
    for entry in fs::read_dir(directory.path()).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    assert!(matches!(hasty.claim(), Err(LockError::Held { .. })));
    drop(claim);
    drop(hasty.claim().unwrap());
}

#[test]
fn a_lock_that_others_could_hold_is_closed_to_them() {
    let directory = tempfile::tempdir().unwrap();
    let lock = directory.path().join("state.cc.lock");
    fs::write(&lock, b"").unwrap();
    fs::set_permissions(&lock, Permissions::from_mode(0o666)).unwrap();
    put(&file(&directory), "a", &lamp(1));
    assert_eq!(lock.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn writers_at_the_same_time_lose_nothing() {
    const WRITERS: u64 = 4;
    const ROUNDS: u64 = 50;
    let directory = tempfile::tempdir().unwrap();
    let options = Options { lock_wait: Duration::from_secs(120), ..Options::default() };
    let file = File::new(file(&directory).path(), options);
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| (0..ROUNDS).for_each(|_| count_one(&file)));
        }
    });
    assert_eq!(file.read().unwrap().get::<Count>("all").unwrap().unwrap().number, WRITERS * ROUNDS);
}

/// Reads, decides and writes until nobody came between.
fn count_one(file: &File) {
    loop {
        let snapshot = file.read().unwrap();
        let number = snapshot.get::<Count>("all").unwrap().map_or(0, |count| count.number);
        let mut change = snapshot.change();
        change.put("all", &Count { number: number + 1, ballast: String::new() }).unwrap();
        match file.commit(change) {
            Ok(_) => return,
            Err(CommitError::Conflict(_)) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
}
