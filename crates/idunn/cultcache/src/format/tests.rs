//! Tests of parsing and serializing record files. A file consists of a magic string, a catalogue of schemas, and
//! records of the form (key, schema, timestamp, payload).

use super::*;
use proptest::prelude::*;

/// Builds a file with an empty record (0x90, an empty MessagePack array) for each (type, schema, key).
fn contents(records: &[(&str, &str, &str)]) -> Contents {
    let mut contents = Contents::default();
    for (kind, schema, key) in records {
        let raw =
            RawRecord { schema: (*schema).into(), stored_at: "2026-01-02T03:04:05.678Z".into(), payload: vec![0x90] };
        contents.insert(Id { kind: (*kind).into(), key: (*key).into() }, raw);
    }
    contents
}

fn parse_error(file: impl Serialize) -> String {
    Contents::parse(&rmp_serde::to_vec(&file).unwrap()).unwrap_err().to_string()
}

#[test]
fn round_trip_is_independent_of_insertion_order() {
    let forward = contents(&[("a", "a.v1", "x"), ("a", "a.v2", "y"), ("b", "b.v1", "x")]);
    let reversed = contents(&[("b", "b.v1", "x"), ("a", "a.v2", "y"), ("a", "a.v1", "x")]);
    assert_eq!(forward.to_bytes(), reversed.to_bytes());
    assert_eq!(Contents::parse(&forward.to_bytes()).unwrap(), forward);
}

#[test]
fn foreign_catalogue_entries_are_preserved() {
    let entry = CatalogueEntry {
        layout_name: "?".into(),
        content_hash: "hash".into(),
        json_description: "{}".into(),
        compatible_schemas: vec![],
        members: vec!["m".into()],
        ..CatalogueEntry::new("a.v1", "a")
    };
    let record = ("key", "a.v1", "timestamp", serde_bytes::Bytes::new(b"\xc1"));
    let file = rmp_serde::to_vec(&(MAGIC, [entry], [record])).unwrap();
    let mut contents = Contents::parse(&file).unwrap();
    assert_eq!(contents.to_bytes(), file);
    let raw = contents.records.values().next().unwrap().clone();
    contents.insert(Id { kind: "a".into(), key: "second".into() }, raw);
    assert_eq!(Contents::parse(&contents.to_bytes()).unwrap().catalogue["a.v1"].content_hash, "hash");
}

#[test]
fn parse_errors_name_the_cause() {
    let (entry, record) =
        (|| CatalogueEntry::new("a.v1", "a"), ("key", "a.v1", "timestamp", serde_bytes::Bytes::new(b"")));
    let empty: [u8; 0] = [];
    assert_eq!(Contents::parse(&empty).unwrap_err().to_string(), "the file is empty");
    assert_eq!(parse_error(("other", [entry()], [record])), "it begins with \"other\" instead of `cultcache.store.v1`");
    assert_eq!(
        parse_error((MAGIC, [entry(), entry()], [record])),
        "the schema \"a.v1\" appears twice in its catalogue"
    );
    assert_eq!(parse_error((MAGIC, [entry()], [record, record])), "it has the record a \"key\" twice");
    let missing = parse_error((MAGIC, [CatalogueEntry::new("b.v1", "b")], [record]));
    assert_eq!(missing, "the schema \"a.v1\" of the record \"key\" is missing from its catalogue");
    let mut with_trailing_bytes = contents(&[("a", "a.v1", "x")]).to_bytes();
    with_trailing_bytes.extend([0, 0]);
    assert_eq!(Contents::parse(&with_trailing_bytes).unwrap_err().to_string(), "2 trailing bytes");
}

proptest! {
    #[test]
    fn corrupt_input_never_panics(offset: usize, byte: u8, truncated_len: usize) {
        let mut bytes = contents(&[("a", "a.v1", "x"), ("b", "b.v1", "x")]).to_bytes();
        let offset = offset % bytes.len();
        bytes[offset] = byte;
        let _ = Contents::parse(&bytes);
        bytes.truncate(truncated_len % bytes.len());
        let error = Contents::parse(&bytes).unwrap_err();
        prop_assert!(matches!(error, FormatError::Empty | FormatError::Malformed(_) | FormatError::Trailing(_)));
    }
}
