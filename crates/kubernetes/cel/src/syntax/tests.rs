//! Tests of `syntax`.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::format_issues;
use crate::{Budget, Environment, Type, Value};
use proptest::prelude::*;
use serde_json::json;

fn parse_errors(source: &str) -> String {
    format_issues(&parse(source).unwrap_err())
}

#[test]
fn errors_match_upstream() {
    const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, \
                           STRING, BYTES, IDENTIFIER}";
    for (source, want) in [
        (
            "1 +",
            format!("ERROR: <input>:1:4: Syntax error: mismatched input '<EOF>' expecting {OPERAND}\n | 1 +\n | ...^"),
        ),
        (
            "1 + +",
            format!("ERROR: <input>:1:5: Syntax error: mismatched input '+' expecting {OPERAND}\n | 1 + +\n | ....^"),
        ),
        ("a b", "ERROR: <input>:1:3: Syntax error: extraneous input 'b' expecting <EOF>\n | a b\n | ..^".into()),
        ("1 + 2\n3 +", "ERROR: <input>:2:1: Syntax error: mismatched input '3' expecting <EOF>\n | 3 +\n | ^".into()),
        ("(1", "ERROR: <input>:1:3: Syntax error: mismatched input '<EOF>' expecting ')'\n | (1\n | ..^".into()),
        ("1.all(2, 3)", "ERROR: <input>:1:7: argument must be a simple name\n | 1.all(2, 3)\n | ......^".into()),
        ("has(a)", "ERROR: <input>:1:5: invalid argument to has() macro\n | has(a)\n | ....^".into()),
        ("'é' + let", "ERROR: <input>:1:7: reserved identifier: let\n | 'é' + let\n | .．....^".into()),
    ] {
        assert_eq!(parse_errors(source), want, "{source}");
    }
    assert_eq!(
        parse_errors("1 + $"),
        format!(
            "ERROR: <input>:1:5: Syntax error: token recognition error at: '$'\n | 1 + $\n | ....^\n\
             ERROR: <input>:1:6: Syntax error: mismatched input '<EOF>' expecting {OPERAND}\n | 1 + $\n | .....^"
        )
    );
    for (source, want) in [
        ("'abc", "token recognition error at: ''abc'"),
        ("a = b", "token recognition error at: '='"),
        ("99999999999999999999", "invalid int literal"),
        ("9223372036854775808", "invalid int literal"),
        ("18446744073709551616u", "invalid uint literal"),
        ("'\\q'", "unable to unescape string"),
        ("'\\ud800'", "invalid unicode code point"),
        ("a.in", "mismatched input 'in' expecting IDENTIFIER"),
        ("[1, 2", "mismatched input '<EOF>' expecting ']'"),
        ("a ? b", "mismatched input '<EOF>' expecting ':'"),
        ("", "mismatched input '<EOF>'"),
    ] {
        assert!(parse_errors(source).contains(want), "{source}: {}", parse_errors(source));
    }
}

#[test]
fn limits_nesting() {
    let depth = 100_000 / 8;
    let nested = |open: &str, close: &str| format!("{}1{}", open.repeat(depth), close.repeat(depth));
    for source in [
        nested("(", ")"),
        nested("[", "]"),
        nested("{1:", "}"),
        nested("!(", ")"),
        nested("f(", ")"),
        nested("a[", "]"),
        nested("a?b:", ""),
        nested("1+", ""),
        nested("a.", "").replace('1', "a"),
        format!("a{}", ".b".repeat(depth)),
        format!("a{}", "[0]".repeat(depth)),
        format!("a{}", ".f()".repeat(depth)),
    ] {
        assert!(parse_errors(&source).contains("expression recursion limit exceeded: 100"), "{}", &source[..20]);
    }
    assert!(parse_errors(&"a".repeat(100_001)).contains("expression code point size exceeds limit"));
}

/// Checks that maximum nesting fits in a 2 MiB thread stack, even in a debug build.
#[test]
fn maximum_nesting_does_not_overflow_the_stack() {
    let environment = Environment::new().variable("l", Type::list(Type::INT)).variable("d", Type::DYN);
    let nested = |open: &str, middle: &str, close: &str| {
        let depth = (1..100)
            .rev()
            .find(|depth| parse(&format!("{}{middle}{}", open.repeat(*depth), close.repeat(*depth))).is_ok());
        format!("{}{middle}{}", open.repeat(depth.unwrap()), close.repeat(depth.unwrap()))
    };
    let document = json!([1]);
    for source in [
        nested("(", "1", ")"),
        nested("[", "1", "]"),
        nested("{'a':", "1", "}"),
        nested("!(", "true", ")"),
        nested("l.all(x, ", "true", ")"),
        nested("l.map(x, ", "1", ")"),
        nested("true && (false || ", "true", ")"),
        nested("true ? ", "1", " : 1"),
        nested("cel.bind(x, 1, ", "x", ")"),
        nested("dyn(", "d", ")"),
        nested("string(", "'a'", ")"),
        nested("size([", "1", "])"),
        nested("1+", "1", ""),
        nested("[", "1", "]") + " == " + &nested("[", "1", "]"),
    ] {
        // The comparison adds a level and may exceed the limit.
        let Ok(program) = environment.compile(&source) else {
            assert!(source.contains("=="), "{source}");
            continue;
        };
        let value = |type_: &Type| Value::from_json(&document, type_).unwrap();
        let variables = [("l", value(&Type::list(Type::INT))), ("d", value(&Type::DYN))];
        let result = program.evaluate(&variables, &mut Budget::default()).unwrap();
        assert!(result.to_json(&mut Budget::default()).is_ok(), "{source}");
    }
}

const FRAGMENTS: [&str; 74] = [
    "1",
    "0",
    "2u",
    "1.5",
    "'a'",
    "\"b\"",
    "b'c'",
    "r'\\d'",
    "'''",
    "true",
    "false",
    "null",
    "in",
    "self",
    "self.a",
    "self.l",
    "x",
    "y",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    ".",
    ".?",
    "[?",
    ",",
    ":",
    "?",
    "+",
    "-",
    "*",
    "/",
    "%",
    "==",
    "!=",
    "<",
    "<=",
    ">",
    ">=",
    "&&",
    "||",
    "!",
    "has(self.a)",
    ".all(x,",
    ".exists(x,",
    ".map(x,",
    ".filter(x,",
    ".transformList(x, y,",
    ".transformMap(x, y,",
    ".sortBy(x,",
    "cel.bind(x,",
    "[1, 2]",
    "{'a': 1}",
    "size(",
    ".size()",
    "string(",
    "int(",
    "dyn(",
    "type(",
    ".matches(",
    ".split('')",
    ".join()",
    ".format([",
    "duration('1s')",
    "timestamp('2024-01-01T00:00:00Z')",
    "quantity('1')",
    "ip('::1')",
    ".orValue(",
    "optional.of(",
    ".flatten()",
    ".sum()",
    "9223372036854775807",
];

/// Compiles and evaluates `source`, ignoring errors.
fn compile_and_evaluate(source: &str) {
    let document = json!({"a": 1, "l": [1, "b", null, {"c": [2.5]}]});
    let environment = Environment::new().variable("self", Type::DYN);
    if let Ok(program) = environment.compile(source) {
        let variables = [("self", Value::from_json(&document, &Type::DYN).unwrap())];
        let mut budget = Budget::new(20_000);
        if let Ok(value) = program.evaluate(&variables, &mut budget) {
            let _ = value.to_json(&mut budget);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn never_panics_on_text(source in "\\PC{0,40}") {
        compile_and_evaluate(&source);
    }

    #[test]
    fn never_panics_on_near_misses(source in "[-0-9a-fxu.'\"\\\\rb{}\\[\\]() +\n]{0,24}") {
        compile_and_evaluate(&source);
    }

    #[test]
    fn never_panics_on_tokens(fragments in proptest::collection::vec(proptest::sample::select(&FRAGMENTS[..]), 0..14)) {
        compile_and_evaluate(&fragments.join(" "));
        compile_and_evaluate(&fragments.concat());
    }

    /// Most of these inputs are valid expressions.
    #[test]
    fn never_panics_on_expressions(source in arbitrary_expression()) {
        compile_and_evaluate(&source);
    }
}

/// Generates expressions that usually type-check.
fn arbitrary_expression() -> impl Strategy<Value = String> {
    let leaf = proptest::sample::select(vec![
        "0",
        "1",
        "-7",
        "3u",
        "2.5",
        "'a,b'",
        "''",
        "b'\\xff'",
        "null",
        "true",
        "[]",
        "[3, 1, 2]",
        "['b', 'a']",
        "{}",
        "{'a': 1}",
        "self",
        "self.a",
        "self.l",
        "duration('-90m')",
        "timestamp('9999-12-31T23:59:59Z')",
        "dyn([1, 'a'])",
    ])
    .prop_map(str::to_owned);
    leaf.prop_recursive(5, 40, 3, |inner| {
        let unary = proptest::sample::select(vec![
            "-dyn(@)",
            "!dyn(@)",
            "dyn(@).size()",
            "string(dyn(@))",
            "int(dyn(@))",
            "uint(dyn(@))",
            "double(dyn(@))",
            "bytes(dyn(@))",
            "type(@)",
            "[@]",
            "{'k': @}",
            "dyn(@).map(x, x)",
            "dyn(@).all(x, x == @)",
            "dyn(@).transformMap(k, v, v)",
            "dyn(@).sort()",
            "dyn(@).sum()",
            "dyn(@).max()",
            "dyn(@).distinct()",
            "dyn(@).reverse()",
            "dyn(@).flatten(9)",
            "'%s %d %.2f %e %x'.format([@, @, @, @, @])",
            "dyn(@).getMonth()",
            "dyn(@).getHours('-11:30')",
            "dyn(@).first()",
            "dyn(@).?a.orValue(1)",
            "dyn(@)[?0]",
            "math.greatest(dyn(@))",
            "dyn(@).charAt(1)",
            "dyn(@).join()",
            "dyn(@).sortBy(x, x)",
        ]);
        let binary = proptest::sample::select(vec![
            "dyn(@) + dyn(#)",
            "dyn(@) - dyn(#)",
            "dyn(@) * dyn(#)",
            "dyn(@) / dyn(#)",
            "dyn(@) % dyn(#)",
            "dyn(@) == dyn(#)",
            "dyn(@) < dyn(#)",
            "dyn(@) in dyn(#)",
            "dyn(@) || dyn(#)",
            "dyn(@)[dyn(#)]",
            "dyn(@).indexOf(dyn(#))",
            "dyn(@).lastIndexOf(dyn(#), 1)",
            "dyn(@).split(dyn(#))",
            "dyn(@).matches(dyn(#))",
            "dyn(@).replace(dyn(#), 'xyz')",
            "dyn(@).substring(dyn(#))",
            "sets.contains(dyn(@), dyn(#))",
            "dyn(@).slice(0, dyn(#))",
            "dyn(@).filter(x, dyn(#) == x)",
            "optional.of(@).optMap(x, [x, #]).value()",
            "cel.bind(x, @, [x, #, x])",
        ]);
        prop_oneof![
            (unary, inner.clone()).prop_map(|(template, a)| template.replace('@', &a)),
            (binary, inner.clone(), inner).prop_map(|(template, a, b)| {
                template.split('#').map(|part| part.replace('@', &a)).collect::<Vec<_>>().join(&b)
            }),
        ]
    })
}

#[test]
fn compares_deep_values_on_top_of_deep_expressions() {
    let mut document = json!(1);
    for _ in 0..98 {
        document = json!([document]);
    }
    let environment = Environment::new().variable("d", Type::DYN);
    for inner in ["d == d", "string('%s'.format([d])) != ''", "d.flatten(200) == [1]"] {
        let source = format!("{}{inner}{}", "[1].all(x, ".repeat(90), ")".repeat(90));
        let variables = [("d", Value::from_json(&document, &Type::DYN).unwrap())];
        let result = environment.compile(&source).unwrap().evaluate(&variables, &mut Budget::default());
        assert_eq!(result.unwrap().as_bool(), Some(true));
    }
}
