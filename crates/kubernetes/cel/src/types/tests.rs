//! Tests of `types`.
#![allow(clippy::unwrap_used)]

use super::names::escape;
use super::*;
use crate::testing::TestFields;
use proptest::prelude::*;

#[test]
fn escapes_names() {
    for (name, escaped) in [
        ("replicas", "replicas"),
        ("my-field", "my__dash__field"),
        ("a.b/c", "a__dot__b__slash__c"),
        ("x__y", "x__underscores__y"),
        ("namespace", "__namespace__"),
        ("in", "__in__"),
        ("_a_", "_a_"),
        ("int", "int"),
    ] {
        assert_eq!(escape(name).unwrap(), escaped);
        assert_eq!(unescape(escaped).unwrap(), name);
    }
    for name in ["", "1a", "a b", "é", "a$"] {
        assert_eq!(escape(name), None, "{name}");
    }
    for name in ["a__b", "__foo__", "a__dots__"] {
        assert_eq!(unescape(name), None, "{name}");
    }
}

proptest! {
    #[test]
    fn unescape_undoes_escape(name in "[a-z_./-][a-z0-9_./-]{0,12}") {
        let escaped = escape(&name).unwrap();
        prop_assert!(escaped.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_'));
        prop_assert_eq!(unescape(&escaped).unwrap(), name);
    }
}

#[test]
fn reads_signatures() {
    let signature = Signature::parse("(list(A)).foo(map(string, A), int) -> optional(A)").unwrap();
    assert!(signature.is_method);
    assert_eq!(signature.name, "foo");
    let parameters: Vec<_> = signature.parameters.iter().map(ToString::to_string).collect();
    assert_eq!(parameters, ["list(A)", "map(string, A)", "int"]);
    assert_eq!(signature.result.to_string(), "optional_type(A)");
    assert!(!Signature::parse("ip.isCanonical(string) -> bool").unwrap().is_method);
    for invalid in ["f(int)", "f(foo) -> int", "f -> int", "(int.f() -> int"] {
        assert!(Signature::parse(invalid).is_none(), "{invalid}");
    }
}

#[test]
fn joins_types() {
    let object = |name| Type::object(Arc::new(TestFields(name, Vec::new())));
    let empty_list = || Type::list(Type::new(Kind::Bottom));
    for (a, b, want) in [
        (Type::INT, Type::INT, Some("int")),
        (Type::INT, Type::STRING, None),
        (Type::INT, Type::DYN, Some("dyn")),
        (Type::INT, Type::NULL, None),
        (Type::TIMESTAMP, Type::NULL, Some("timestamp")),
        (empty_list(), Type::list(Type::STRING), Some("list(string)")),
        (Type::list(Type::INT), Type::list(Type::STRING), None),
        (object("a"), object("a"), Some("a")),
        (object("a"), object("b"), None),
        (object("a"), Type::NULL, Some("a")),
    ] {
        assert_eq!(common_type(&a, &b).map(|type_| type_.to_string()).as_deref(), want, "{a} {b}");
        assert_eq!(common_type(&b, &a).map(|type_| type_.to_string()).as_deref(), want, "{b} {a}");
    }
    assert_eq!(common_type(&Type::STRING.at_most(5), &Type::STRING.at_most(7)).unwrap().size, Bounds::up_to(7));
}
