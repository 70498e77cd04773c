//! Files that are no longer what they were, and things that are no files.

use crate::records::{Lamp, file, lamp, names, put};
use cultcache::{File, Options, ReadError};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

#[test]
fn a_damaged_file_is_never_taken_for_an_empty_one() {
    let directory = tempfile::tempdir().unwrap();
    let file = file(&directory);
    let before = put(&file, "a", &lamp(1));
    for damage in [&b""[..], b"\x93", b"{}", &[0; 4096]] {
        fs::write(file.path(), damage).unwrap();
        assert!(matches!(file.read(), Err(ReadError::Malformed { .. })), "{damage:?}");
        let mut change = before.change();
        change.put("b", &lamp(2)).unwrap();
        assert!(file.commit(change).is_err());
        assert_eq!(fs::read(file.path()).unwrap(), damage, "nobody writes over it");
    }
}

#[test]
fn the_owner_sets_a_damaged_file_aside_and_goes_on_with_the_generation_before() {
    let directory = tempfile::tempdir().unwrap();
    let file = file(&directory);
    put(&file, "a", &lamp(1));
    put(&file, "a", &lamp(2));
    assert_eq!(file.recover().unwrap(), None, "nothing is wrong");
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
fn without_a_readable_generation_before_the_file_begins_anew() {
    let directory = tempfile::tempdir().unwrap();
    let file = file(&directory);
    fs::write(file.path(), b"damage").unwrap();
    let recovery = file.recover().unwrap().unwrap();
    assert!(!recovery.restored_previous);
    assert_eq!(file.read().unwrap().owner(), None);
    assert_eq!(names(&directory).len(), 2, "the lock and what was set aside");
}

#[test]
fn links_pipes_and_directories_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (target, file) = (directory.path().join("target"), file(&directory));
    fs::write(&target, b"").unwrap();
    let refused = |what: &str| {
        assert!(matches!(file.read(), Err(ReadError::Io { .. })), "{what}");
        assert!(file.recover().is_err(), "{what}");
    };
    symlink(&target, file.path()).unwrap();
    refused("a link");
    fs::remove_file(file.path()).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, file.path(), rustix::fs::Mode::RWXU).unwrap();
    refused("a pipe, which would make a reader wait");
    fs::remove_file(file.path()).unwrap();
    fs::create_dir(file.path()).unwrap();
    refused("a directory");
}

#[test]
fn a_link_in_the_place_of_the_lock_or_the_next_generation_leads_nowhere() {
    let directory = tempfile::tempdir().unwrap();
    let (target, file) = (directory.path().join("target"), file(&directory));
    fs::write(&target, b"untouched").unwrap();
    symlink(&target, directory.path().join("state.cc.new")).unwrap();
    put(&file, "a", &lamp(1));
    assert_eq!(fs::read(&target).unwrap(), b"untouched");
    fs::remove_file(directory.path().join("state.cc.lock")).unwrap();
    symlink(&target, directory.path().join("state.cc.lock")).unwrap();
    assert!(file.recover().is_err());
}

#[test]
fn bounds_hold_for_readers_and_writers() {
    let directory = tempfile::tempdir().unwrap();
    let wide = file(&directory);
    put(&wide, "a", &lamp(1));
    put(&wide, "b", &lamp(1));
    let few = File::new(wide.path(), Options { max_records: 1, ..Options::default() });
    assert_eq!(few.read().unwrap_err().to_string(), format!("{} has more than 1 records", wide.path().display()));
    let short = File::new(wide.path(), Options { max_bytes: 400, ..Options::default() });
    let snapshot = short.read().unwrap();
    let mut change = snapshot.change();
    change.put("c".repeat(400).as_str(), &lamp(1)).unwrap();
    assert!(short.commit(change).unwrap_err().to_string().ends_with("has more than 400 bytes"));
    assert!(wide.is_current(&snapshot).unwrap());
}

#[test]
fn a_file_keeps_its_mode_and_a_new_one_has_that_of_the_options() {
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
fn a_file_and_its_lock_belong_to_the_group_that_reads_them() {
    const GROUP: u32 = 4242;
    if !rustix::process::geteuid().is_root() {
        println!("skipped: only root gives files to a group that it is not in");
        return;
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
