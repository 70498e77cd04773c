//! Who is meant, and what is open.

use super::*;
use std::io::Read;
use std::os::fd::AsRawFd;

#[test]
fn a_name_leads_to_its_descriptor() {
    let at = |name, pid, count, names| number(name, 7, pid, count, names);
    let names = Some("key:identity:key");
    assert_eq!(at("key", Some("7"), Some("3"), names), Some(3));
    assert_eq!(at("identity", Some("7"), Some("3"), names), Some(4));
    assert_eq!(at("identity", Some("7"), Some("1"), names), None, "more names than descriptors");
    assert_eq!(at("other", Some("7"), Some("3"), names), None);
    assert_eq!(at("key", Some("8"), Some("3"), names), None, "meant for another process");
    assert_eq!(at("key", None, Some("3"), names), None);
    assert_eq!(at("key", Some("7"), Some("many"), names), None);
    assert_eq!(at("key", Some("7"), Some("3"), None), None);
}

#[test]
fn the_second_descriptor_is_of_the_same_file() {
    let file = std::fs::File::open("/proc/self/stat").unwrap();
    let mut text = String::new();
    std::fs::File::from(second_of(file.as_raw_fd()).unwrap()).read_to_string(&mut text).unwrap();
    assert!(text.starts_with(&std::process::id().to_string()));
    assert!(second_of(RawFd::MAX).is_err());
}
