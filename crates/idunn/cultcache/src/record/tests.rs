//! Tests of canonical encoding and schema upgrades.

use super::*;
use proptest::prelude::*;
use serde::Deserialize;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct LampV1 {
    name: String,
    lit: bool,
}

impl Record for LampV1 {
    const TYPE: &'static str = "test.lamp";
    const SCHEMA: &'static str = "test.lamp.v1";
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Lamp {
    name: String,
    watts: Option<u32>,
    #[serde(with = "serde_bytes")]
    colour: Vec<u8>,
}

impl Record for Lamp {
    const TYPE: &'static str = "test.lamp";
    const SCHEMA: &'static str = "test.lamp.v2";

    fn upgrade(older: Stored<'_>) -> Result<Self, DecodeError> {
        let old: LampV1 = older.read()?;
        Ok(Self { name: old.name, watts: old.lit.then_some(40), colour: vec![] })
    }
}

#[test]
fn a_record_is_an_array_that_begins_with_its_schema() {
    let lamp = Lamp { name: "hall".into(), watts: None, colour: vec![1, 2] };
    let payload = encode(&lamp).unwrap();
    assert_eq!(payload, b"\x94\xactest.lamp.v2\xa4hall\xc0\xc4\x02\x01\x02");
    assert_eq!(decode::<Lamp>(&payload).unwrap(), lamp);
}

#[test]
fn only_the_canonical_encoding_is_accepted() {
    let invalid_payloads: [&[u8]; 9] = [
        b"",
        b"\x90",
        b"\xc0",
        b"\x94\xactest.lamp.v2\xa4hall\xc0\xc4\x02\x01", // truncated
        b"\x94\xactest.lamp.v2\xa4hall\xc0\xc4\x02\x01\x02\x00", // trailing byte
        b"\x95\xactest.lamp.v2\xa4hall\xc0\xc4\x02\x01\x02\x00", // extra field
        b"\x94\xactest.lamp.v2\xa4hall\xcc\x07\xc4\x02\x01\x02", // overlong integer
        b"\xdc\x00\x04\xactest.lamp.v2\xa4hall\xc0\xc4\x02\x01\x02", // overlong array header
        b"\x94\xd9\x0ctest.lamp.v2\xa4hall\xc0\xc4\x02\x01\x02", // overlong string header
    ];
    for payload in invalid_payloads {
        assert!(
            matches!(decode::<Lamp>(payload), Err(DecodeError::Malformed { .. } | DecodeError::Noncanonical { .. })),
            "{payload:x?}"
        );
    }
}

#[test]
fn older_schema_is_upgraded_and_newer_is_rejected() {
    let payload = encode(&LampV1 { name: "hall".into(), lit: true }).unwrap();
    let stored = Stored { schema: LampV1::SCHEMA, payload: &payload };
    assert_eq!(stored.read::<Lamp>().unwrap().watts, Some(40));
    let error = Stored { schema: Lamp::SCHEMA, payload: &[] }.read::<LampV1>().unwrap_err();
    assert_eq!(error.to_string(), "it has the schema \"test.lamp.v2\", but this program knows test.lamp.v1");
}

#[test]
fn non_struct_cannot_be_encoded() {
    #[derive(Serialize, Deserialize)]
    struct Number(u8);
    impl Record for Number {
        const TYPE: &'static str = "test.number";
        const SCHEMA: &'static str = "test.number.v1";
    }
    assert!(encode(&Number(1)).unwrap_err().source.to_string().contains("struct with named fields"));
}

proptest! {
    #[test]
    fn records_round_trip(name: String, watts: Option<u32>, colour: Vec<u8>) {
        let lamp = Lamp { name, watts, colour };
        prop_assert_eq!(decode::<Lamp>(&encode(&lamp).unwrap()).unwrap(), lamp);
    }

    #[test]
    fn accepted_payloads_are_canonical(
        offset in 0usize..64, byte: u8, name in "[a-z]{0,40}", watts: Option<u32>
    ) {
        let mut payload = encode(&Lamp { name, watts, colour: vec![7; 9] }).unwrap();
        let offset = offset % payload.len();
        payload[offset] = byte;
        if let Ok(lamp) = decode::<Lamp>(&payload) {
            prop_assert_eq!(encode(&lamp).unwrap(), payload);
        }
    }
}
