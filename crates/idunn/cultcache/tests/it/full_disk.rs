//! A commit on a full disk keeps the old file and leaves no temporary files.

use crate::records::{Count, file, names, put};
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
    let _mounted = Mounted(directory.path());
    let file = file(&directory);
    let count = |number| Count { number, padding: "x".repeat(24 << 10) };
    put(&file, "one", &count(1));
    let snapshot = file.read().unwrap();
    let before = names(&directory);
    for _ in 0..20 {
        let mut change = snapshot.change();
        change.put("two", &count(2)).unwrap();
        let error = file.commit(change).unwrap_err();
        assert!(
            matches!(&error, CommitError::Write { source, .. } if source.kind() == std::io::ErrorKind::StorageFull)
        );
        assert_eq!(names(&directory), before);
    }
    assert!(file.is_current(&snapshot).unwrap());
    let mut change = snapshot.change();
    change.put("one", &Count { number: 3, padding: String::new() }).unwrap();
    file.commit(change).unwrap();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3, "the file, its lock and the generation before");
}

struct Mounted<'a>(&'a std::path::Path);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH);
    }
}
