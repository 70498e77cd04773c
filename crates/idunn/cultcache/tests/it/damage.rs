//! Tests how the single-file record store handles corrupt files, special files, size limits and permissions.
//!
//! `Lamp` is a sample record type, and `put` commits one record. Each commit keeps the file's old contents, the
//! *previous generation*, as a backup.

use crate::records::{Lamp, file_names, lamp, put, state_file};
use cultcache::{CommitError, File, LockError, Options, ReadError};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

#[test]
fn corrupt_file_is_not_treated_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    let before = put(&file, "a", &lamp(1));
    for corrupt_bytes in [&b""[..], b"\x93", b"{}", &[0; 4096]] {
        fs::write(file.path(), corrupt_bytes).unwrap();
        assert!(matches!(file.read(), Err(ReadError::Malformed { .. })), "{corrupt_bytes:?}");
        let mut change = before.change();
        change.put("b", &lamp(2)).unwrap();
        assert!(matches!(file.commit(change), Err(CommitError::Read(ReadError::Malformed { .. }))));
        assert_eq!(fs::read(file.path()).unwrap(), corrupt_bytes, "the corrupt file should not be overwritten");
    }
}

#[test]
fn recovery_restores_the_previous_generation() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    put(&file, "a", &lamp(1));
    put(&file, "a", &lamp(2));
    assert_eq!(file.recover().unwrap(), None, "a valid file should need no recovery");
    assert_eq!(file.read_previous().unwrap().get::<Lamp>("a").unwrap(), Some(lamp(1)));

    fs::write(file.path(), b"damage").unwrap();
    let recovery = file.recover().unwrap().unwrap();
    assert!(recovery.restored_previous);
    assert!(recovery.set_aside.to_str().unwrap().contains("state.cc.unreadable-"));
    assert_eq!(fs::read(&recovery.set_aside).unwrap(), b"damage");
    assert_eq!(file.read().unwrap().get::<Lamp>("a").unwrap(), Some(lamp(1)));
    put(&file, "a", &lamp(3));
    put(&file, "a", &lamp(4));
    assert_eq!(file.read_previous().unwrap().get::<Lamp>("a").unwrap(), Some(lamp(3)));
}

#[test]
fn recovery_without_a_previous_generation_starts_empty() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    fs::write(file.path(), b"damage").unwrap();
    let recovery = file.recover().unwrap().unwrap();
    assert!(!recovery.restored_previous);
    assert!(!file.read().unwrap().file_exists());
    assert_eq!(file_names(&directory).len(), 2, "only the lock file and the renamed corrupt file should remain");
}

#[test]
fn links_pipes_and_directories_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (target, file) = (directory.path().join("target"), state_file(&directory));
    fs::write(&target, b"").unwrap();
    let assert_rejected = |case: &str| {
        assert!(matches!(file.read(), Err(ReadError::Io { .. })), "{case}");
        assert!(matches!(file.recover(), Err(CommitError::Read(ReadError::Io { .. }))), "{case}");
    };
    symlink(&target, file.path()).unwrap();
    assert_rejected("a link");
    fs::remove_file(file.path()).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, file.path(), rustix::fs::Mode::RWXU).unwrap();
    assert_rejected("a pipe, which would make a reader wait");
    fs::remove_file(file.path()).unwrap();
    fs::create_dir(file.path()).unwrap();
    assert_rejected("a directory");
}

#[test]
fn symlinks_at_lock_and_temporary_paths_are_not_followed() {
    let directory = tempfile::tempdir().unwrap();
    let (target, file) = (directory.path().join("target"), state_file(&directory));
    fs::write(&target, b"untouched").unwrap();
    symlink(&target, directory.path().join("state.cc.new")).unwrap();
    put(&file, "a", &lamp(1));
    assert_eq!(fs::read(&target).unwrap(), b"untouched");
    fs::remove_file(directory.path().join("state.cc.lock")).unwrap();
    symlink(&target, directory.path().join("state.cc.lock")).unwrap();
    assert!(matches!(file.recover(), Err(CommitError::Lock(LockError::Io { .. }))));
}

#[test]
fn limits_apply_to_reads_and_writes() {
    let directory = tempfile::tempdir().unwrap();
    let unlimited = state_file(&directory);
    put(&unlimited, "a", &lamp(1));
    put(&unlimited, "b", &lamp(1));
    let record_limited = File::new(unlimited.path(), Options { max_records: 1, ..Options::default() });
    assert_eq!(
        record_limited.read().unwrap_err().to_string(),
        format!("{} has more than 1 records", unlimited.path().display())
    );
    let size_limited = File::new(unlimited.path(), Options { max_bytes: 400, ..Options::default() });
    let snapshot = size_limited.read().unwrap();
    let mut change = snapshot.change();
    change.put("c".repeat(400).as_str(), &lamp(1)).unwrap();
    assert!(size_limited.commit(change).unwrap_err().to_string().ends_with("has more than 400 bytes"));
    assert!(unlimited.is_current(&snapshot).unwrap());
}

#[test]
fn configured_mode_applies_only_to_new_files() {
    let directory = tempfile::tempdir().unwrap();
    let file = File::new(directory.path().join("state.cc"), Options { mode: 0o644, ..Options::default() });
    let mode = |name: &str| directory.path().join(name).symlink_metadata().unwrap().mode() & 0o7777;
    put(&file, "a", &lamp(1));
    assert_eq!((mode("state.cc"), mode("state.cc.lock")), (0o644, 0o600));
    fs::set_permissions(file.path(), fs::Permissions::from_mode(0o640)).unwrap();
    put(&file, "a", &lamp(2));
    assert_eq!(mode("state.cc"), 0o640);
}

#[test]
fn file_and_lock_get_the_configured_group() {
    const GROUP: u32 = 4242;
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("changing a file's group needs root");
    }
    let directory = tempfile::tempdir().unwrap();
    let options = Options { mode: 0o640, lock_mode: 0o640, group: Some(GROUP), ..Options::default() };
    let file = File::new(directory.path().join("state.cc"), options);
    for watts in 0..2 {
        put(&file, "a", &lamp(watts));
        for name in ["state.cc", "state.cc.lock"] {
            assert_eq!(directory.path().join(name).metadata().unwrap().gid(), GROUP);
        }
    }
}
