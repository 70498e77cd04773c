//! A commit on a full disk keeps the old file and leaves no temporary files.
//!
//! `state_file` returns a handle for the record file `state.cc`, and `put` commits one sample record to it.

use crate::records::{Counter, file_names, put, state_file};
use cultcache::CommitError;
use durable_files::AtomicFile;
use std::fs;
use std::path::Path;

#[test]
fn commit_on_a_full_disk_fails_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let Some(_mounted) = mount_small_disk(directory.path()) else { return };
    let file = state_file(&directory);
    let large_record = |number| Counter { number, padding: "x".repeat(24 << 10) };
    put(&file, "one", &large_record(1));
    let snapshot = file.read().unwrap();
    let files_before = file_names(&directory);
    for _ in 0..20 {
        let mut change = snapshot.change();
        change.put("two", &large_record(2)).unwrap();
        let error = file.commit(change).unwrap_err();
        assert!(
            matches!(&error, CommitError::Write { source, .. } if source.kind() == std::io::ErrorKind::StorageFull)
        );
        assert_eq!(file_names(&directory), files_before);
    }
    assert!(file.is_current(&snapshot).unwrap());
    let mut change = snapshot.change();
    change.put("one", &Counter { number: 3, padding: String::new() }).unwrap();
    file.commit(change).unwrap();
    assert_eq!(
        fs::read_dir(directory.path()).unwrap().count(),
        3,
        "only the file, its lock and its backup should exist"
    );
}

#[test]
fn a_failed_write_frees_its_space_while_the_file_is_still_open() {
    let directory = tempfile::tempdir().unwrap();
    let Some(_mounted) = mount_small_disk(directory.path()) else { return };
    let staged = AtomicFile::new(directory.path().join("large")).stage().unwrap();
    let _inherited_by_a_child = staged.file().try_clone().unwrap();
    assert_eq!(staged.append(&vec![1; 128 << 10]).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    drop(staged);
    AtomicFile::new(directory.path().join("small")).write("content").unwrap();
}

fn mount_small_disk(directory: &Path) -> Option<UnmountOnDrop<'_>> {
    let flags = rustix::mount::MountFlags::empty();
    if rustix::mount::mount("cultcache-test", directory, "tmpfs", flags, c"size=64k").is_err() {
        test_support::skip!("mounting a file system needs root");
    }
    Some(UnmountOnDrop(directory))
}

struct UnmountOnDrop<'a>(&'a Path);

impl Drop for UnmountOnDrop<'_> {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH);
    }
}
