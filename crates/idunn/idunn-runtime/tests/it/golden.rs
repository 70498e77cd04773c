//! Golden encodings of every record, produced by another implementation of the format.

use crate::samples;
use cultcache::Record;
use std::fmt::Debug;

fn golden<R: Record + PartialEq + Debug>(name: &str, record: &R) {
    let path = format!("{}/tests/golden/{name}.msgpack", env!("CARGO_MANIFEST_DIR"));
    let bytes = std::fs::read(path).unwrap();
    assert_eq!(cultcache::decode::<R>(&bytes).unwrap(), *record, "{name}");
    assert_eq!(cultcache::encode(record).unwrap(), bytes, "{name}");
}

#[test]
fn records_match_the_golden_files() {
    golden("expected", &samples::expected());
    golden("activation", &samples::activation());
    golden("presence", &samples::presence());
    golden("lease", &samples::lease());
    golden("trust_anchor", &samples::anchor());
}
