//! Golden encodings of every record, produced by another implementation of the format.

use crate::samples;
use cultcache::Record;
use std::fmt::Debug;

fn assert_matches_golden<R: Record + PartialEq + Debug>(name: &str, record: &R) {
    let path = format!("{}/tests/golden/{name}.msgpack", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(path).unwrap();
    assert_eq!(cultcache::decode::<R>(&bytes).unwrap(), *record, "{name}");
    assert_eq!(cultcache::encode(record).unwrap(), bytes, "{name}");
}

#[test]
fn records_match_the_golden_files() {
    assert_matches_golden("expected", &samples::spec());
    assert_matches_golden("activation", &samples::certificate());
    assert_matches_golden("presence", &samples::report());
    assert_matches_golden("lease", &samples::lease());
    assert_matches_golden("trust_anchor", &samples::anchor());
}
