//! A commit on a full disk keeps the old file and leaves no temporary files.
//!
//! `state_file` returns a handle for the record file `state.cc`, and `put` commits one sample record to it.

use crate::records::{Counter, file_names, put, state_file};
use cultcache::CommitError;
use std::fs;

#[test]
fn commit_on_a_full_disk_fails_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let flags = rustix::mount::MountFlags::empty();
    if rustix::mount::mount("cultcache-test", directory.path(), "tmpfs", flags, c"size=64k").is_err() {
        println!("skipped: mounting a file system needs root");
        return;
    }
    let _mounted = UnmountOnDrop(directory.path());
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

struct UnmountOnDrop<'a>(&'a std::path::Path);

impl Drop for UnmountOnDrop<'_> {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH);
    }
}
