//! Tests the limits on the memory and time of defaulting and validation.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::size::Size;
use crate::status::{ApiError, FieldErrorKind};
use serde_json::json;

const MAX_BYTES: usize = 3 << 20;

fn list_of(items: Value) -> Schema {
    Schema::from_props(&json!({"type": "array", "items": items}))
}

fn repeated(item: Value, count: usize) -> Value {
    vec![item; count].into()
}

#[test]
fn the_measured_defaults_are_those_that_are_applied() {
    let text = json!({"type": "string", "default": "x".repeat(1000)});
    let nested = json!({"type": "object", "default": {}, "properties": {"text": text}});
    let schema = list_of(json!({"type": "object", "default": {}, "properties": {"nested": nested}}));
    let mut list = json!([null, {}, {"nested": null}, {"nested": {"text": null}}, {"nested": {"text": "set"}}]);
    let (measured, before) = (schema.defaults_size(&list, MAX_BYTES).unwrap(), Size::of(&list).encoded_bytes);
    schema.apply_defaults(&mut list);
    assert!(measured.abs_diff(Size::of(&list).encoded_bytes - before) < 20, "{measured}");
    assert_eq!(schema.defaults_size(&list, MAX_BYTES), Some(0));
}

#[test]
fn large_tiny_and_nested_defaults_and_wide_schemas_exceed_the_limit() {
    let with_default = |default: Value| json!({"type": "object", "properties": {"a": {"default": default}}});
    let nested = (0..20).fold(json!({"type": "object"}), |items, _| {
        let list = json!({"type": "array", "items": items, "default": repeated(json!({}), 10)});
        json!({"type": "object", "properties": {"a": list}})
    });
    let properties: serde_json::Map<_, _> = (0..1000).map(|index| (index.to_string(), json!({}))).collect();
    for (name, items, count) in [
        ("large", with_default("x".repeat(100_000).into()), 100),
        ("tiny", with_default(1.into()), 60_000),
        ("nested", nested, 1),
        ("wide", json!({"type": "object", "properties": properties}), 1000),
    ] {
        let max_bytes = if name == "wide" { 64 << 10 } else { MAX_BYTES };
        assert_eq!(list_of(items).defaults_size(&repeated(json!({}), count), max_bytes), None, "{name}");
    }
}

#[test]
fn validation_stops_at_its_step_limit() {
    let numbers: Vec<usize> = (0..1000).collect();
    // The DFA of this pattern has a state for each suffix of 200 characters.
    let binary: String = (0..2000_u32).map(|index| format!("{:b}", index.wrapping_mul(2_654_435_761))).collect();
    for (items, item) in [
        (json!({"allOf": repeated(json!({}), 1000)}), json!(1)),
        (json!({"oneOf": repeated(json!({"minimum": 2}), 1000)}), json!(1)),
        (json!({"enum": numbers}), json!(999)),
        (json!({"anyOf": [{"required": repeated(json!("a"), 1000)}]}), json!({"a": 1})),
        (json!({"pattern": "1[01]{200}x"}), json!(binary)),
    ] {
        let count = if item.is_string() { 1 } else { 2000 };
        assert_eq!(list_of(items).validate_within(&repeated(item, count), None, 1_000_000), None);
    }
    let errors = list_of(json!({"pattern": "1[01]{2000}x"})).validate(&json!([binary]));
    assert_eq!(errors[0].kind, FieldErrorKind::Forbidden);
    assert!(errors[0].detail.contains("cost limit"), "{errors:?}");
}

#[test]
fn a_pattern_matches_long_text_and_text_that_fills_its_dfa() {
    assert!(Pattern::new("^[A-Za-z0-9+/]*={0,2}$").is_match(&"Ab+9".repeat(500_000)));
    let binary: String = (0..200_u32).map(|index| format!("{:b}", index.wrapping_mul(2_654_435_761))).collect();
    let pattern = Pattern::new("1[01]{30}x");
    assert!(pattern.is_match(&format!("{binary}1{}x", "0".repeat(30))) && !pattern.is_match(&binary));
    assert!(Pattern::new(r"é\Ba").is_match("éa"));
}

#[test]
fn patterns_beyond_the_limit_of_a_crd_are_not_kept_but_still_apply() {
    let field = |index: usize| (format!("f{index:02}"), json!({"pattern": format!("^{index}(a{{1000}}){{0,10}}$")}));
    let schema = Schema::from_props(&json!({"properties": (0..60).map(field).collect::<serde_json::Map<_, _>>()}));
    let mut patterns = PatternCompiler::default();
    patterns.compile(&schema);
    assert!(patterns.is_over_limit() && patterns.bytes() < MAX_CRD_PATTERN_BYTES + (1 << 20), "{}", patterns.bytes());
    assert_eq!(schema.validate(&json!({"f00": "0", "f59": "59"})), []);
    assert_eq!(schema.validate(&json!({"f59": "x"}))[0].kind, FieldErrorKind::Invalid);
}

#[test]
fn errors_do_not_repeat_large_values_or_paths() {
    let values = json!({"allOf": repeated(json!({"minItems": 100_000}), 200)});
    let schema = Schema::from_props(&json!({"additionalProperties": values}));
    let errors = schema.validate(&json!({"k".repeat(100_000): repeated(json!({"a": 1}), 10_000)}));
    assert_eq!((errors.len(), &errors[0].value), (100, &Some(json!("array"))));
    assert!(ApiError::invalid("", "Kind", "name", &errors).message.len() < 2 << 20);
}
