//! Checks the example in `docs/idunn/wire-format.md` against the implementation. The example shows, in hexadecimal, a
//! health probe and the service's signed response.

use crate::samples::{NONCE, certificate, instance_key, name, report, service_key, spec, unsigned_report};
use idunn_runtime::{parse_response, request};

const DOCUMENT: &str = include_str!("../../../../../docs/idunn/wire-format.md");

/// The bytes of the block with this label.
fn hex_block(label: &str) -> Vec<u8> {
    let (_, rest) = DOCUMENT.split_once(&format!("```hex {label}\n")).unwrap();
    let digits: String = rest.split_once("```").unwrap().0.split_whitespace().collect();
    data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap()
}

#[test]
fn documented_example_matches_the_implementation() {
    let report = report();
    assert_eq!(hex_block("request"), request(NONCE, &name("ledger")));
    assert_eq!(hex_block("unsigned"), unsigned_report().bytes());
    assert_eq!(hex_block("signature"), report.signature);
    // The second signature is made with the process's own key, and the first with the service's long-lived key.
    assert_eq!(hex_block("activation-signature"), report.activation_signature);
    assert_eq!(parse_response(&name("ledger"), NONCE, &hex_block("response")).unwrap(), report);
    for value in [
        service_key().id().to_string(),
        instance_key().id().to_string(),
        spec().digest().to_string(),
        certificate().digest().to_string(),
    ] {
        assert!(DOCUMENT.contains(&value), "{value}");
    }
}
