//! Tests of parsing `LISTEN_FDS` and duplicating descriptors.

use super::*;
use std::io::Read;
use std::os::fd::AsRawFd;

#[test]
fn names_resolve_to_descriptors() {
    // This process has PID 7. The last three arguments are `LISTEN_PID`, `LISTEN_FDS` and `LISTEN_FDNAMES`.
    let lookup = |name, pid, count, names| fd_number(name, 7, pid, count, names);
    let names = Some("key:identity:key");
    assert_eq!(lookup("key", Some("7"), Some("3"), names), Some(3));
    assert_eq!(lookup("identity", Some("7"), Some("3"), names), Some(4));
    assert_eq!(lookup("identity", Some("7"), Some("1"), names), None, "more names than descriptors");
    assert_eq!(lookup("other", Some("7"), Some("3"), names), None);
    assert_eq!(lookup("key", Some("8"), Some("3"), names), None, "meant for another process");
    assert_eq!(lookup("key", None, Some("3"), names), None);
    assert_eq!(lookup("key", Some("7"), Some("many"), names), None);
    assert_eq!(lookup("key", Some("7"), Some("3"), None), None);
}

#[test]
fn duplicate_refers_to_the_same_file() {
    let file = std::fs::File::open("/proc/self/stat").unwrap();
    let mut text = String::new();
    std::fs::File::from(duplicate(file.as_raw_fd()).unwrap()).read_to_string(&mut text).unwrap();
    assert!(text.starts_with(&std::process::id().to_string()));
    assert_eq!(duplicate(RawFd::MAX).unwrap_err().raw_os_error(), Some(libc::EBADF));
}
