//! Golden files, which every later version must read and reproduce byte for byte.
//!
//! `lamps.cc` is a record file with one sample record in each of two schema versions, `LampV1` and `Lamp`.

use crate::records::{Lamp, LampV1, lamp};
use cultcache::{File, Options};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/lamps.cc");

#[test]
fn golden_file_is_readable() {
    let snapshot = File::new(GOLDEN, Options::default()).read().unwrap();
    let lamps = snapshot.list::<Lamp>();
    assert!(lamps.unreadable.is_empty());
    assert_eq!(lamps.records["new"], lamp(60));
    assert_eq!(lamps.records["old"], LampV1 { lit: true }.into());
}

#[test]
fn written_file_matches_the_golden_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = crate::records::state_file(&directory);
    crate::records::put(&file, "new", &lamp(60));
    crate::records::put(&file, "old", &LampV1 { lit: true });
    let (mut written, golden) = (std::fs::read(file.path()).unwrap(), std::fs::read(GOLDEN).unwrap());
    assert_eq!(written.len(), golden.len());
    // Only the two timestamps may differ.
    const TIMESTAMP_LEN: usize = "2026-01-02T03:04:05.678Z".len();
    let mut offset = 0;
    while let Some(distance) = golden[offset..].windows(4).position(|window| window == b"2026") {
        offset += distance;
        written[offset..offset + TIMESTAMP_LEN].copy_from_slice(&golden[offset..offset + TIMESTAMP_LEN]);
        offset += TIMESTAMP_LEN;
    }
    assert_eq!(written, golden);
}
