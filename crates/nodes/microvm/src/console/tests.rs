//! Tests of reading a console.
#![allow(clippy::unwrap_used)]

use super::*;
use std::io::Write;

fn scan(chunks: &[&[u8]]) -> ConsoleStatus {
    let mut scanner = ConsoleScanner::default();
    for chunk in chunks {
        scanner.feed(chunk);
    }
    scanner.finish();
    scanner.status
}

#[test]
fn markers_are_found_mid_line_and_across_chunks() {
    let ready = scan(&[b"\x1b[2J\x1bcsocialweb-no", b"de: ready\r\n", b"later\r\n"]);
    assert_eq!(ready, ConsoleStatus { ready: true, last_line: "later".to_owned(), ..ConsoleStatus::default() });
    let fatal_error = scan(&[b"x socialweb-node: fatal: no route\n[ 1.0] Kernel panic - not syncing: init\n"]);
    assert_eq!(fatal_error.fatal_error.as_deref(), Some("socialweb-node: fatal: no route"), "the first error wins");
    let panic = scan(&[b"[    1.5] Kernel panic - not syncing: Attempted to kill init!"]);
    assert_eq!(panic.fatal_error.as_deref(), Some("Kernel panic - not syncing: Attempted to kill init!"));
    assert!(scan(&[b"socialweb-node: waiting\r\n"]).snapshot_ready);
    assert_eq!(scan(&[b"", b"\n\r\n"]), ConsoleStatus::default());
}

#[test]
fn unterminated_line_uses_bounded_memory() {
    let mut scanner = ConsoleScanner::default();
    for _ in 0..100 {
        scanner.feed(&[b'x'; 1000]);
    }
    assert_eq!(scanner.partial_line.len(), MAX_LINE_BYTES);
    scanner.feed(b"\nsocialweb-node: ready\n");
    assert!(scanner.status.ready);
}

#[test]
fn growing_file_is_followed_and_rotated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("console.log");
    let mut file = OpenOptions::new().create(true).append(true).open(&path).unwrap();
    let mut scanner = ConsoleScanner::default();
    file.write_all(b"socialweb-node: rea").unwrap();
    scanner.poll(&path, 1000).unwrap();
    assert!(!scanner.status.ready);
    file.write_all(b"dy").unwrap();
    scanner.poll(&path, 1000).unwrap();
    assert!(scanner.status.ready, "without waiting for the end of the line");

    file.write_all(&vec![b'x'; 2000]).unwrap();
    scanner.poll(&path, 1000).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().len(), 0);
    assert_eq!(fs::metadata(path.with_extension("old")).unwrap().len(), 250);
    file.write_all(b"\nsocialweb-node: fatal: late\n").unwrap();
    scanner.poll(&path, 1000).unwrap();
    assert_eq!(scanner.status.fatal_error.as_deref(), Some("socialweb-node: fatal: late"));
}

#[test]
fn only_a_panic_at_the_end_of_the_output_is_a_halt() {
    let mut scanner = ConsoleScanner::default();
    scanner.feed(b"[ 9.1] Kernel panic - not syncing: test\n");
    assert_eq!(scanner.status.halting_panic(), None, "the guest may be configured to reboot");
    scanner.feed(b"[ 9.2] ---[ end Kernel panic - not syncing: test ]---\r\n");
    assert_eq!(scanner.status.halting_panic().as_deref(), Some("Kernel panic - not syncing: test"));
    scanner.feed(b"the end of a log that the guest has printed\n");
    assert_eq!(scanner.status.halting_panic(), None);
}
