//! Checks that the records exchanged between the deployment daemon and a service encode to the same bytes as the files
//! in `tests/golden`, which another implementation of the format produced. The files are named after the records'
//! schemas.

use crate::samples;
use cultcache::Record;
use std::fmt::Debug;

fn assert_matches_golden<R: Record + PartialEq + Debug>(file_stem: &str, record: &R) {
    let path = format!("{}/tests/golden/{file_stem}.msgpack", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(path).unwrap();
    assert_eq!(cultcache::decode::<R>(&bytes).unwrap(), *record, "{file_stem}");
    assert_eq!(cultcache::encode(record).unwrap(), bytes, "{file_stem}");
}

#[test]
fn records_match_the_golden_files() {
    assert_matches_golden("expected", &samples::spec());
    assert_matches_golden("activation", &samples::certificate());
    assert_matches_golden("presence", &samples::report());
    assert_matches_golden("lease", &samples::lease());
    assert_matches_golden("trust_anchor", &samples::anchor());
}
