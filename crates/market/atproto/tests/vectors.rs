//! Checks the parsers against the AT Protocol interop vectors in `../shared/oracle`. Skipped without them.
#![cfg(test)]

use atproto::identity::VerificationMethod;
use atproto::{
    AtIdentifier, AtUri, CidString, Curve, Did, Handle, Nsid, PublicKey, RecordKey, SigningKey, Tid, data, datetime,
};
use data_encoding::{BASE64_NOPAD, HEXLOWER};
use ipld_core::cid::multibase::Base;
use serde_json::{Value, json};

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle/atproto");

fn read(name: &str) -> Option<String> {
    if !std::path::Path::new(ORACLE).exists() {
        test_support::skip!("{ORACLE} is absent");
    }
    Some(std::fs::read_to_string(format!("{ORACLE}/{name}")).unwrap())
}

fn cases(name: &str) -> Vec<Value> {
    read(name).map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default()
}

fn syntax_cases(name: &str) -> Vec<String> {
    let text = read(&format!("syntax/{name}.txt")).unwrap_or_default();
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(String::from).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn base64(value: &Value) -> Vec<u8> {
    BASE64_NOPAD.decode(text(value).trim_end_matches('=').as_bytes()).unwrap()
}

fn check_syntax<T: std::str::FromStr + ToString>(name: &str) {
    for (suffix, is_valid) in [("valid", true), ("invalid", false)] {
        for line in syntax_cases(&format!("{name}_syntax_{suffix}")) {
            let parsed = line.parse::<T>().ok().map(|value| value.to_string().to_lowercase());
            assert_eq!(parsed, is_valid.then(|| line.to_lowercase()), "{name}");
        }
    }
}

#[test]
fn identifier_syntax() {
    check_syntax::<AtIdentifier>("atidentifier");
    check_syntax::<AtUri>("aturi");
    check_syntax::<CidString>("cid");
    check_syntax::<Did>("did");
    check_syntax::<Handle>("handle");
    check_syntax::<Nsid>("nsid");
    check_syntax::<RecordKey>("recordkey");
    check_syntax::<Tid>("tid");
}

#[test]
fn datetime_syntax_and_ranges() {
    for line in syntax_cases("datetime_syntax_valid") {
        datetime::parse(&line).unwrap();
    }
    for line in ["datetime_syntax_invalid", "datetime_parse_invalid"].into_iter().flat_map(syntax_cases) {
        assert!(datetime::parse(&line).expect_err(&line).to_string().contains("is not a datetime"));
    }
}

#[test]
fn links_reject_invalid_cids() {
    for line in syntax_cases("cid_syntax_invalid") {
        let error = data::from_json(&json!({"field": {"$link": line}})).expect_err(&line);
        assert!(error.to_string().contains("$link must be a CID"));
    }
}

#[test]
fn data_model_encoding() {
    for case in cases("data-model/data-model-fixtures.json") {
        let block = data::encode(&data::from_json(&case["json"]).unwrap()).unwrap();
        assert_eq!(block, base64(&case["cbor_base64"]));
        assert_eq!(data::block_cid(&block).to_string(), case["cid"]);
        assert_eq!(data::to_json(&data::decode(&block).unwrap()), case["json"]);
    }
}

#[test]
fn data_model_validation() {
    for (suffix, is_valid) in [("valid", true), ("invalid", false)] {
        for case in cases(&format!("data-model/data-model-{suffix}.json")) {
            assert_eq!(data::from_json(&case["json"]).is_ok(), is_valid, "{}", case["note"]);
        }
    }
}

#[test]
fn signatures_and_legacy_key_formats() {
    for case in cases("crypto/signature-fixtures.json") {
        let key: PublicKey = text(&case["publicKeyDid"]).parse().unwrap();
        let (message, signature) = (base64(&case["messageBase64"]), base64(&case["signatureBase64"]));
        assert_eq!(key.verify(&message, &signature), case["validSignature"], "{}", case["comment"]);
        // The lenient check also accepts high-S ECDSA signatures, so only the DER-encoded cases fail it.
        assert_eq!(key.verify_malleable(&message, &signature), case["tags"][0] != "der-encoded");
        let method = json!({"id": "#a", "type": case["didDocSuite"], "publicKeyMultibase": case["publicKeyMultibase"]});
        assert_eq!(serde_json::from_value::<VerificationMethod>(method).unwrap().public_key(), Some(key));
    }
}

#[test]
fn did_key_derivation() {
    for curve in [Curve::K256, Curve::P256] {
        for case in cases(&format!("crypto/w3c_didkey_{curve:?}.json")) {
            let scalar = match curve {
                Curve::K256 => HEXLOWER.decode(text(&case["privateKeyBytesHex"]).as_bytes()).unwrap(),
                Curve::P256 => Base::Base58Btc.decode(text(&case["privateKeyBytesBase58"])).unwrap(),
            };
            assert_eq!(SigningKey::from_bytes(curve, &scalar).unwrap().public_key().to_string(), case["publicDidKey"]);
        }
    }
}
