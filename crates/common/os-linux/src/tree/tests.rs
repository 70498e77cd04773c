//! Tests of removing and measuring directory trees.

use super::{remove, size};
use rustix::fs::{CWD, Mode, mkdirat, openat, renameat};
use std::fs;

#[test]
fn deep_tree_is_removed_without_recursion() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tree");
    fs::create_dir_all(path.join("wide/a/b")).unwrap();
    for number in 0..300 {
        fs::write(path.join(format!("wide/a/{number}")), "x").unwrap();
    }
    // Symlinks must not be followed.
    fs::write(directory.path().join("kept"), "x").unwrap();
    std::os::unix::fs::symlink("..", path.join("wide/up")).unwrap();
    // This name has the form that `remove` gives to the directories that it moves.
    fs::create_dir(path.join("wide/.removed-1")).unwrap();
    let top = openat(CWD, &path, super::OFlags::DIRECTORY, Mode::empty()).unwrap();
    mkdirat(&top, "deep", Mode::RWXU).unwrap();
    // Each iteration nests the tree one level deeper, without using a long path.
    for _ in 0..5_000 {
        mkdirat(&top, "next", Mode::RWXU).unwrap();
        renameat(&top, "deep", &top, "next/deep").unwrap();
        renameat(&top, "next", &top, "deep").unwrap();
    }
    // Recursion would overflow this small stack.
    std::thread::Builder::new().stack_size(64 << 10).spawn(move || remove(&path).unwrap()).unwrap().join().unwrap();
    let remaining: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(remaining, ["kept"]);
    assert_eq!(remove(&directory.path().join("none")).unwrap_err().kind(), std::io::ErrorKind::NotFound);
}

#[test]
fn size_counts_hard_links_once() {
    let root = tempfile::tempdir().unwrap();
    let empty_bytes = size(root.path()).unwrap();
    let mut deep = root.path().to_owned();
    for _ in 0..100 {
        deep.push("d");
    }
    std::fs::create_dir_all(&deep).unwrap();
    let directory_bytes = size(root.path()).unwrap();
    std::fs::write(deep.join("file"), vec![1; 1 << 20]).unwrap();
    std::fs::hard_link(deep.join("file"), root.path().join("same")).unwrap();
    std::os::unix::fs::symlink(&deep, root.path().join("link")).unwrap();
    let total_bytes = size(root.path()).unwrap();
    assert_eq!(empty_bytes, 0);
    assert!(
        (1 << 20..(1 << 20) + (64 << 10)).contains(&(total_bytes - directory_bytes)),
        "{total_bytes}, {directory_bytes} without files"
    );
    assert_eq!(size(&root.path().join("none")).unwrap_err().kind(), std::io::ErrorKind::NotFound);
}
