//! Tests of the conversion between YAML and JSON.

use super::{from_json, to_json};
use crate::parse;
use proptest::prelude::*;
use serde_json::{Value, json};

fn parse_yaml(yaml: &str) -> Value {
    serde_json::from_str(&to_json(yaml.as_bytes()).unwrap()).unwrap()
}

#[test]
fn scalars_follow_yaml_1_1() {
    for (yaml, expected) in [
        ("1", json!(1)),
        ("-1", json!(-1)),
        ("80.0", json!(80)),
        ("1.5", json!(1.5)),
        ("1e3", json!(1000)),
        (".5", json!(0.5)),
        ("0777", json!(511)),
        ("0o17", json!(15)),
        ("0x1F", json!(31)),
        ("0b11", json!(3)),
        ("1_000", json!(1000)),
        ("08", json!(8)),
        ("18446744073709551615", json!(u64::MAX)),
        ("yes", json!(true)),
        ("Off", json!(false)),
        ("~", json!(null)),
        ("", json!(null)),
        ("'yes'", json!("yes")),
        ("\"1\"", json!("1")),
        ("!!str 1", json!("1")),
        ("2001-12-14", json!("2001-12-14")),
        ("10.0.0.1", json!("10.0.0.1")),
        ("1Gi", json!("1Gi")),
        ("-", json!([null])),
        ("--x", json!("--x")),
        ("+", json!("+")),
        (".", json!(".")),
        ("infinity", json!("infinity")),
        ("1e", json!("1e")),
        (r#""a\ab""#, json!("a\u{7}b")),
    ] {
        let parsed = to_json(yaml.as_bytes()).map(|json| serde_json::from_str::<Value>(&json).unwrap());
        assert_eq!(parsed.ok().as_ref(), Some(&expected), "{yaml:?}");
    }
    assert!(to_json(b"a\x07b").unwrap_err().contains("unprintable"));
    assert!(to_json(b".inf").unwrap_err().contains("unsupported value"));
}

#[test]
fn expands_merge_keys_and_aliases() {
    let yaml =
        "base: &b {x: 1, w: 2}\nover:\n  <<: *b\n  w: 3\nboth:\n  <<: [*b, {z: 4, x: 0}]\nlist: [*b, 1]\n1: one\n";
    let expected = json!({
        "base": {"x": 1, "w": 2}, "over": {"x": 1, "w": 3}, "both": {"x": 1, "w": 2, "z": 4},
        "list": [{"x": 1, "w": 2}, 1], "1": "one",
    });
    assert_eq!(parse_yaml(yaml), expected);
    assert_eq!(parse_yaml("a: 1\n---\na: 2\n"), json!({"a": 1}), "the first document counts");
    assert_eq!(parse_yaml("# nothing\n"), json!(null));
}

#[test]
fn reports_duplicate_keys() {
    let json = to_json(b"spec:\n  replicas: 1\n  replicas: 2\n").unwrap();
    let (value, duplicates) = parse::strict(json.as_bytes()).unwrap();
    assert_eq!(value, json!({"spec": {"replicas": 2}}));
    assert_eq!(duplicates, ["spec.replicas"]);
}

#[test]
fn rejects_invalid_documents() {
    let message = to_json(b"a: 1\nb: [\n").unwrap_err();
    assert!(message.starts_with("line "), "{message}");
    assert!(to_json(b"a: *x").unwrap_err().contains("unknown anchor"));
    assert!(to_json(b"a: &x [*x]").unwrap_err().contains("enclosing anchor"));
    assert!(to_json(b"[a]: 1").unwrap_err().contains("scalar"));
    assert!(to_json(b"\xff").unwrap_err().contains("UTF-8"));
}

/// Parsing must stop at the depth limit; scanning further takes quadratic time and delays other requests.
#[test]
fn limits_nesting_and_alias_expansion() {
    let deep = "[".repeat(127) + &"]".repeat(127);
    assert!(to_json(format!("a: {deep}").as_bytes()).is_ok());
    for opening in ["[", "{a: ", "- ", "? "] {
        let message = to_json(format!("a:\n {}", opening.repeat(1_000_000)).as_bytes()).unwrap_err();
        assert!(message.contains("depth") || message.contains("recursion limit"), "{message}");
    }
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..20 {
        let list = vec![format!("*a{}", level - 1); 9].join(", ");
        bomb += &format!("a{level}: &a{level} [{list}]\n");
    }
    assert_eq!(to_json(bomb.as_bytes()).unwrap_err(), "document contains excessive aliasing");
    // A moderate number of nested anchors is allowed.
    let nested = "&a [".repeat(100) + &"]".repeat(100);
    assert!(to_json(nested.as_bytes()).is_ok());
}

#[test]
fn writes_block_style() {
    let value = json!({"a": {"b": [1, {"c": "d", "e": []}], "f": {}}, "g": "yes", "h": "one\ntwo\n", "i": "1:30"});
    let yaml = "a:\n  b:\n  - 1\n  - c: d\n    e: []\n  f: {}\ng: \"yes\"\nh: |\n  one\n  two\ni: \"1:30\"\n";
    assert_eq!(from_json(&value), yaml);
}

#[test]
fn output_escapes_the_characters_that_yaml_forbids() {
    let value = json!({"a": "\u{7f}\u{85}\u{2028}\u{ffff}é"});
    assert_eq!(from_json(&value), "a: \"\\u007f\\u0085\\u2028\\uffffé\"\n");
    assert_eq!(parse_yaml(&from_json(&value)), value);
}

proptest! {
    #[test]
    fn output_round_trips(strings in proptest::collection::vec(
        prop_oneof![".{0,12}", "[a-z0-9 :#\n_.+-]{0,12}", Just("No".to_owned()), Just("2020-01-01".to_owned())], 0..8)
    ) {
        let fields: serde_json::Map<_, _> = strings.iter().map(|text| (text.clone(), json!([text, {"a": text}]))).collect();
        let value = json!({"list": strings, "fields": fields});
        prop_assert_eq!(parse_yaml(&from_json(&value)), value);
    }
}
