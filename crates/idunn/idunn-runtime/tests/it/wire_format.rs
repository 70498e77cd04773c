//! Checks the example in `docs/idunn-wire-format.md` against the implementation.

use crate::samples::{NONCE, activation, activation_key, expected, name, presence, service_key, unsigned_presence};
use idunn_runtime::{presence_of, request};

const DOCUMENT: &str = include_str!("../../../../../docs/idunn-wire-format.md");

/// The bytes of the block with this label.
fn block(label: &str) -> Vec<u8> {
    let (_, rest) = DOCUMENT.split_once(&format!("```hex {label}\n")).unwrap();
    let digits: String = rest.split_once("```").unwrap().0.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn documented_example_matches_the_implementation() {
    let presence = presence();
    assert_eq!(block("request"), request(NONCE, &name("ledger")));
    assert_eq!(block("unsigned"), unsigned_presence().bytes());
    assert_eq!(block("signature"), presence.signature);
    assert_eq!(block("activation-signature"), presence.activation_signature);
    assert_eq!(presence_of(&name("ledger"), NONCE, &block("response")).unwrap(), presence);
    for value in [
        service_key().id().to_string(),
        activation_key().id().to_string(),
        expected().digest().to_string(),
        activation().digest().to_string(),
    ] {
        assert!(DOCUMENT.contains(&value), "{value}");
    }
}
