//! Tests of the on-disk archive of finished Pods' logs: filtering by the options of `kubectl logs`, truncation, and
//! eviction at the size limit.

use super::text::{keep_tail, select};
use super::*;
use node_api::tunnel::LogOptions;
use serde_json::json;
use std::collections::HashSet;

fn line(second: u32, message: &str) -> String {
    format!("1970-01-01T00:00:{second:02}.000000000Z {message}")
}

#[test]
fn options_select_lines() {
    let text = [line(1, "a b\n"), line(2, "\n"), line(3, "no newline")].concat();
    for (options, expected) in [
        (json!({"follow": true}), "a b\n\nno newline"),
        (json!({"timestamps": true}), text.as_str()),
        (json!({"tailLines": 0}), ""),
        (json!({"tailLines": 2, "limitBytes": 3}), "\nno"),
        (json!({"sinceSeconds": 7}), "no newline"),
        (json!({"sinceSeconds": u64::MAX, "tailLines": 9}), "a b\n\nno newline"),
        (json!({"sinceTime": "1970-01-01T01:00:02+01:00"}), "\nno newline"),
    ] {
        let now = jiff::Timestamp::from_second(10).unwrap();
        let selected = select(text.as_bytes(), &test_support::from_value(options.clone()).unwrap(), now);
        assert_eq!(String::from_utf8(selected).unwrap(), expected, "{options}");
    }
}

#[test]
fn truncation_keeps_the_newest_lines_with_their_timestamps() {
    let (first, last) = (line(1, "first\n"), line(2, &format!("{}end\n", "x".repeat(65))));
    let whole = format!("{first}{last}");
    let truncated = line(2, &format!("{}end\n", "x".repeat(35)));
    for (max_bytes, expected) in [(137, &whole), (136, &last), (100, &last), (70, &truncated)] {
        let mut text = whole.clone().into_bytes();
        assert_eq!(keep_tail(&mut text, max_bytes), *expected != whole);
        assert_eq!(&String::from_utf8(text).unwrap(), expected, "{max_bytes}");
    }
}

#[test]
fn oldest_logs_are_evicted_and_deleted_pods_are_removed() {
    let state_dir = tempfile::tempdir().unwrap();
    let mut archive = LogArchive::new(state_dir.path());
    // Each file counts as one block of 4096 bytes, so a cluster has room for two logs.
    archive.max_cluster_bytes = 8192;
    for (cluster, uid) in [("other", "z"), ("dev", "c"), ("dev", "b"), ("dev", "a")] {
        let log = ArchivedLog { text: line(1, uid).into_bytes(), truncated: uid == "a" };
        archive.save(cluster, uid, &[("main.log".to_owned(), log)]).unwrap();
    }
    let read = |cluster, uid| archive.read(cluster, uid, "main", &LogOptions::default());
    assert_eq!(read("dev", "a").unwrap(), Some(ArchivedLog { text: b"a".to_vec(), truncated: true }));
    assert!(read("dev", "b").unwrap().is_some() && read("other", "z").unwrap().is_some());
    assert_eq!(read("dev", "c").unwrap(), None);
    assert!(archive.archived_pod_uids("dev").unwrap().contains("c"), "an evicted Pod should stay marked as archived");
    assert_eq!(read("dev", "../../other/logs/z").unwrap_err().kind(), std::io::ErrorKind::InvalidInput);
    std::fs::write(state_dir.path().join("clusters/dev/logs/b/main.log"), "pod-log/2\n").unwrap();
    assert!(read("dev", "b").unwrap_err().to_string().contains("unknown format"));

    let only_a = HashSet::from(["a".to_owned()]);
    assert_eq!(archive.retain("dev", &only_a).unwrap(), only_a);
    assert_eq!(read("dev", "b").unwrap(), None);
    archive.retain("dev", &HashSet::new()).unwrap();
    assert_eq!(archive.clusters().unwrap(), ["other"]);
}
