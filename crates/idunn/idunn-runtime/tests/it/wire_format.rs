//! Checks the example in `docs/idunn-wire-format.md` against the implementation.
//!
//! The example shows, in hexadecimal, a health probe and the service's signed response (its *presence*).

use crate::samples::{NONCE, activation, activation_key, expected, name, presence, service_key, unsigned_presence};
use idunn_runtime::{parse_response, request};

const DOCUMENT: &str = include_str!("../../../../../docs/idunn-wire-format.md");

/// The bytes of the block with this label.
fn hex_block(label: &str) -> Vec<u8> {
    let (_, rest) = DOCUMENT.split_once(&format!("```hex {label}\n")).unwrap();
    let digits: String = rest.split_once("```").unwrap().0.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|offset| u8::from_str_radix(&digits[offset..offset + 2], 16).unwrap()).collect()
}

#[test]
fn documented_example_matches_the_implementation() {
    let presence = presence();
    assert_eq!(hex_block("request"), request(NONCE, &name("ledger")));
    assert_eq!(hex_block("unsigned"), unsigned_presence().bytes());
    assert_eq!(hex_block("signature"), presence.signature);
    assert_eq!(hex_block("activation-signature"), presence.activation_signature);
    assert_eq!(parse_response(&name("ledger"), NONCE, &hex_block("response")).unwrap(), presence);
    for value in [
        service_key().id().to_string(),
        activation_key().id().to_string(),
        expected().digest().to_string(),
        activation().digest().to_string(),
    ] {
        assert!(DOCUMENT.contains(&value), "{value}");
    }
}
