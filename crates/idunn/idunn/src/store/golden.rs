//! Golden-file checks that detect accidental changes to the encoding of stored records.
//!
//! `cultcache` is the library that encodes the records, and a schema is one version of a record type.

use cultcache::Record;
use data_encoding::HEXLOWER;
use std::fmt::Debug;

/// Checks that records encode to, and decode from, the golden file of their schema, which has one hex line per record.
/// `RENEW_GOLDEN=1` writes the file for a new schema.
pub(crate) fn check<R: Record + PartialEq + Debug>(records: &[R]) {
    let path = format!("{}/tests/golden/{}.txt", env!("CARGO_MANIFEST_DIR"), R::SCHEMA);
    let mut encoded = String::new();
    for record in records {
        HEXLOWER.encode_append(&cultcache::encode(record).unwrap(), &mut encoded);
        encoded.push('\n');
    }
    if std::env::var_os("RENEW_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert_eq!(committed.lines().count(), records.len(), "{path}");
    for (line, record) in committed.lines().zip(records) {
        let bytes = HEXLOWER.decode(line.as_bytes()).unwrap();
        assert_eq!(cultcache::decode::<R>(&bytes).unwrap(), *record, "{path}");
    }
    assert!(committed == encoded, "the encoding differs from {path}: give the schema a new version");
}
