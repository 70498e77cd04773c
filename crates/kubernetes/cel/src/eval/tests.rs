//! Tests of the core language semantics in the CEL specification.
#![allow(clippy::unwrap_used)]

use crate::testing::{assert_errors, assert_true, deployment, evaluate, evaluate_with_self, wrap_repeatedly};
use crate::{Budget, Environment, Error, Type, Value};
use proptest::prelude::*;
use serde_json::{Value as Json, json};

#[test]
fn macros_cannot_nest_a_value_without_limit() {
    let environment = Environment::new().object("Object", Type::open_object("Object"));
    let evaluate = |wrapper: &str, doublings| {
        // `dyn` hides the nesting from the type checker.
        let program = environment.compile(&wrap_repeatedly(&format!("dyn({wrapper})"), doublings)).unwrap();
        program.evaluate(&[], &mut Budget::default()).map(drop)
    };
    let too_deep = Err(Error::new("value is nested too deeply"));
    for wrapper in
        ["[x]", "[]+[x]", "{1:x}", "Object{a:x}", "optional.of(x)", "[1].map(y,x)", "[1].transformMap(i,y,x)"]
    {
        assert_eq!(evaluate(wrapper, 7), Ok(()), "{wrapper}");
        assert_eq!(evaluate(wrapper, 8), too_deep, "{wrapper}");
    }
    // Dropping these 32,768 lists would overflow the stack.
    assert_eq!(evaluate(&format!("{}x{}", "[".repeat(64), "]".repeat(64)), 9), too_deep);
}

#[test]
fn evaluates_literals() {
    assert_true(&[
        "0x1F == 31",
        "-0x10 == -16",
        "5u == 5u && 0xAu == 10u",
        "1.5e3 == 1500.0 && .5 == 0.5 && -2.5 < 0.0",
        "-9223372036854775808 < 0",
        "'it\\'s' == \"it's\"",
        "'\\u00e9' == 'é' && '\\U0001F600'.size() == 1 && '\\x41\\101' == 'AA'",
        r#"r'\d+' == '\\d+'"#,
        "'''a\nb''' == 'a\\nb'",
        "\"\"\"say \"hi\" \"\"\" == 'say \"hi\" '",
        "b'abc' == bytes('abc') && b'\\xff'.size() == 1 && rb'\\x'.size() == 2",
        "b'é' == b'\\303\\251'",
        "null == null && true != false",
        "[1, 2, ].size() == 2 && {'a': 1, }.size() == 1",
        "1 + 2 // the rest is a comment\n == 3",
    ]);
}

#[test]
fn evaluates_arithmetic() {
    assert_true(&[
        "1 + 2 * 3 - 4 / 2 == 5",
        "7 % 3 == 1 && -7 % 3 == -1 && -7 / 2 == -3",
        "(1 + 2) * 3 == 9",
        "--5 == 5 && !!true && -(-5) == 5 && 1 - -1 == 2 && 1 -1 == 0",
        "7.0 / 2.0 == 3.5 && 1.0 / 0.0 > 1e300",
        "'a' + 'b' == 'ab' && b'a' + b'b' == b'ab' && [1] + [2] == [1, 2]",
        "2u * 3u - 1u == 5u",
    ]);
    assert_errors(&[
        ("9223372036854775807 + 1", "integer overflow"),
        ("-9223372036854775808 - 1", "integer overflow"),
        ("-(-9223372036854775808 + 0)", "integer overflow"),
        ("-9223372036854775808 / -1", "integer overflow"),
        ("4611686018427387904 * 2", "integer overflow"),
        ("0u - 1u", "unsigned integer overflow"),
        ("1 / 0", "division by zero"),
        ("1 % 0", "modulus by zero"),
        ("dyn(1) + dyn('a')", "no such overload"),
        ("duration('2562047h') + duration('2562047h')", "duration overflow"),
        ("timestamp('9999-12-31T23:59:59Z') + duration('1s')", "timestamp overflow"),
    ]);
}

#[test]
fn evaluates_comparisons() {
    assert_true(&[
        "1 < 2 && 2 <= 2 && 3 > 2 && 'a' < 'b' && false < true && b'a' < b'b'",
        "1 < 1.5 && 2u > 1 && 1.0 <= 1u && -1 < 0u",
        "dyn(1) == dyn(1.0) && dyn(1u) == dyn(1) && dyn(1) != dyn('1')",
        "dyn([1, 2]) == dyn([1.0, 2.0]) && [1, 2] != [2, 1] && [1] != [1, 2]",
        "{'a': [1], 'b': [2]} == {'b': [2], 'a': [1]} && {'a': 1} != {'a': 2}",
        "dyn({1: 'x'}) == dyn({1u: 'x'})",
        "!(dyn(0.0 / 0.0) == dyn(0.0 / 0.0))",
        "2 in [1, 2] && !(3 in [1, 2]) && 'a' in {'a': 1} && !('b' in {'a': 1}) && dyn(1.0) in [1]",
        "duration('1m') < duration('61s') && timestamp('2024-01-01T00:00:00Z') < timestamp('2024-01-02T00:00:00Z')",
        "dyn(null) != dyn(0)",
    ]);
    assert_errors(&[("dyn(1) < dyn('a')", "no such overload"), ("0.0 / 0.0 < 1.0", "NaN values cannot be ordered")]);
}

#[test]
fn logic_absorbs_errors() {
    assert_true(&[
        "true || 1 / 0 > 0",
        "1 / 0 > 0 || true",
        "!(false && 1 / 0 > 0)",
        "!(1 / 0 > 0 && false)",
        "true ? true : 1 / 0 > 0",
        "[1, 0].exists(x, 1 / x > 0)",
        "[0, 1].exists(x, 1 / x > 0)",
        "![0, 2].all(x, 4 / x > 2)",
        "dyn('x') || true",
    ]);
    assert_errors(&[
        ("1 / 0 > 0 || false", "division by zero"),
        ("1 / 0 > 0 && true", "division by zero"),
        ("[0, 1].all(x, 1 / x > 0)", "division by zero"),
        ("[0, 1].exists(x, 1 / x > 1)", "division by zero"),
        ("[0, 1].exists_one(x, 1 / x > 0)", "division by zero"),
        ("dyn(1) ? true : false", "no such overload"),
        ("dyn('x') && true", "no such overload"),
    ]);
}

#[test]
fn evaluates_lists_and_maps() {
    assert_true(&[
        "[1, 2, 3][1] == 2 && {'a': {'b': 5}}.a.b == 5 && {'a b': 1}['a b'] == 1 && {1: 'x'}[1] == 'x'",
        "dyn([1, 2])[1u] == 2 && dyn([1, 2])[1.0] == 2",
        "has({'a': 1}.a) && !has({'a': 1}.b)",
        "{true: 1}[true] == 1 && {1u: 2}[1u] == 2",
        "size([1, 2]) == 2 && size({}) == 0 && 'añb'.size() == 3 && size(b'\\xff\\xfe') == 2",
    ]);
    assert_errors(&[
        ("[1][1]", "index out of bounds: 1"),
        ("[1][-1]", "index out of bounds: -1"),
        ("{'a': 1}.b", "no such key: b"),
        ("{'a': 1}['b']", "no such key: b"),
        ("dyn([1])['a']", "unsupported index type"),
        ("dyn(5).a", "no such overload"),
    ]);
}

#[test]
fn evaluates_macros() {
    assert_true(&[
        "[1, 2, 3].all(x, x > 0) && ![1, 2, 3].all(x, x > 1) && [].all(x, false)",
        "[1, 2, 3].exists(x, x == 3) && ![].exists(x, true)",
        "[1, 2, 2].exists_one(x, x == 1) && ![1, 2, 2].exists_one(x, x == 2)",
        "[1, 2, 3].map(x, x * 2) == [2, 4, 6] && [1, 2, 3].map(x, x > 1, x * 2) == [4, 6]",
        "[1, 2, 3].filter(x, x % 2 == 1) == [1, 3]",
        "{'a': 1, 'b': 2}.all(k, k < 'c') && {'a': 1, 'b': 2}.map(k, k) == ['a', 'b']",
        "{'a': 1, 'b': 2}.filter(k, k == 'b') == ['b']",
        "[[1, 2], [3]].map(l, l.map(x, x + l.size())) == [[3, 4], [4]]",
        "cel.bind(x, 5, x * x) == 25 && cel.bind(x, 1, cel.bind(x, 2, x) + x) == 3",
        "[1, 2, 3].all(i, v, i + 1 == v) && [5, 6].exists(i, v, i == 1 && v == 6)",
        "[5, 6].existsOne(i, v, v > 5) && {'a': 1}.all(k, v, k == 'a' && v == 1)",
        "[5, 6].transformList(i, v, i * v) == [0, 6] && {'a': 1}.transformList(k, v, v) == [1]",
        "[5, 6].transformList(i, v, i > 0, v) == [6]",
        "{'a': 1, 'b': 2}.transformMap(k, v, v * 2) == {'a': 2, 'b': 4}",
        "{'a': 1, 'b': 2}.transformMap(k, v, k == 'a', v) == {'a': 1}",
        "{'a': 'x'}.transformMapEntry(k, v, {v: k}) == {'x': 'a'}",
        "['x', 'y'].transformMapEntry(i, v, i == 1, {v: i}) == {'y': 1}",
        "['bb', 'a', 'ccc'].sortBy(s, s.size()) == ['a', 'bb', 'ccc']",
    ]);
    assert_errors(&[("['x', 'y'].transformMapEntry(i, v, {'k': v})", "insert failed: key 'k' already exists")]);
}

#[test]
fn evaluates_optionals() {
    assert_true(&[
        "{'a': 1}.?a.value() == 1 && !{'a': 1}.?b.hasValue()",
        "{'a': {'b': 2}}.?a.b.orValue(0) == 2 && {'a': {'b': 2}}.?x.b.orValue(7) == 7",
        "{'a': {'b': 2}}.?a.?c.orValue(3) == 3",
        "[1, 2][?5].orValue(9) == 9 && [1, 2][?0] == optional.of(1) && {'a': 1}[?'a'].hasValue()",
        "{}.?b.orValue('x') == 'x'",
        "[?optional.of(1), ?optional.none(), 3] == [1, 3]",
        "{?'a': optional.none(), ?'b': optional.of(2)} == {'b': 2}",
        "optional.none().or(optional.of(1)).value() == 1 && optional.of(2).or(optional.of(1)).value() == 2",
        "optional.of(1).orValue(1 / 0) == 1 && optional.of(1).or(optional.of(1 / 0)).hasValue()",
        "!optional.ofNonZeroValue('').hasValue() && optional.ofNonZeroValue([0]).hasValue()",
        "has({'a': {'b': 1}}.?a.b) && !has({'a': {}}.?a.b)",
        "{'a': 1}.?a.optMap(x, x + 1).value() == 2 && !{'a': 1}.?b.optMap(x, x + 1).hasValue()",
        "optional.of(1).optMap(x, optional.of(2).optMap(y, x + y)).value().value() == 3",
        "optional.of([1]).optFlatMap(x, x[?0]).value() == 1 && !optional.of([1]).optFlatMap(x, x[?1]).hasValue()",
        "optional.of(1).optMap(x, x + 1).optMap(x, x * 3).value() == 6",
        "[1, 2].first().value() == 1 && [1, 2].last().value() == 2 && ![].first().hasValue()",
    ]);
    assert_errors(&[("optional.none().value()", "optional.none() dereference")]);
}

#[test]
fn types_are_values() {
    assert_true(&[
        "type(1) == int && type(1u) == uint && type(1.0) == double && type('a') == string && type(b'') == bytes",
        "type([]) == list && type({}) == map && type(null) == null_type && type(int) == type && type(true) == bool",
        "type(duration('1s')) == google.protobuf.Duration && type(optional.none()) == optional_type",
        "type(ip('::1')) == net.IP && type(quantity('1')) == kubernetes.Quantity",
        "type(dyn(1)) != string",
    ]);
}

#[test]
fn reads_documents() {
    let document = deployment();
    for (source, want) in [
        ("self.spec.replicas * 2", json!(6)),
        ("self.metadata.labels['example.com/tier']", json!("front")),
        ("self.spec.containers.map(c, c.name)", json!(["a", "b"])),
        ("self.spec.containers.filter(c, c.ports.size() > 0)", json!([document["spec"]["containers"][0]])),
        ("has(self.spec.paused) ? self.spec.paused : false", json!(false)),
        ("self.spec.?paused", Json::Null),
        ("self.spec.containers.all(c, c.image.startsWith('registry.example/'))", json!(true)),
        (
            "{'a': dyn(b'hi'), 'b': duration('90s'), 'c': timestamp('2024-01-01T00:00:00Z')}",
            json!({
                "a": "aGk=", "b": "90s", "c": "2024-01-01T00:00:00Z",
            }),
        ),
        ("{1: quantity('1.5Gi')}", json!({"1": "1536Mi"})),
    ] {
        assert_eq!(evaluate_with_self(&document, source), Ok(want), "{source}");
    }
}

#[test]
fn variables_are_resolved_lazily() {
    struct Lazy;
    impl<'v> super::Variables<'v> for Lazy {
        fn value_of(&self, name: &str, budget: &mut Budget) -> Option<Result<Value<'v>, Error>> {
            let program = Environment::new().compile("[1, 2].map(x, x * 10)").unwrap();
            (name == "variables.list").then(|| program.evaluate(&[], budget))
        }
    }
    let environment = Environment::new().variable("variables.list", Type::DYN).variable("other", Type::BOOL);
    let program = environment.compile("variables.list[1] == 20 || other").unwrap();
    assert!(program.reads("variables.list") && program.reads("other") && !program.reads("oldSelf"));
    let mut budget = Budget::new(500);
    assert_eq!(program.evaluate(&Lazy, &mut budget).unwrap().as_bool(), Some(true));
    assert!(budget.left() < 460, "{}", budget.left());
    let program = environment.compile("other").unwrap();
    assert_eq!(program.evaluate(&Lazy, &mut budget).unwrap_err().to_string(), "no such attribute(s): other");
}

#[test]
fn stops_at_the_cost_limit() {
    let large_list: Json = (0..2000).collect::<Vec<_>>().into();
    for source in [
        "self.all(a, self.all(b, self.all(c, a + b + c >= 0)))",
        "self.exists(a, self.exists(b, self.exists(c, a + b + c < 0))) || true",
        "self.map(a, self.map(b, self.map(c, [a, b, c]))).size() > 0",
        "self.map(a, string(a)).map(a, self.map(b, a + string(b)).join('')).join('') == ''",
        "cel.bind(a, self + self, cel.bind(b, a + a, cel.bind(c, b + b, c.all(x, c.all(y, x + y >= 0))))) || true",
        "self.all(a, self.all(b, self == self))",
        "lists.range(9000000).size() > 0",
        "self.distinct().sort().size() > 0",
    ] {
        assert_eq!(evaluate_with_self(&large_list, source), Err(Error::CostLimit), "{source}");
    }
    let growing = format!("'a'{} == ''", ".replace('a', 'aaaaaaaaaa')".repeat(9));
    assert_eq!(evaluate(&growing).unwrap_err(), Error::CostLimit);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Three nested loops over 2000 items exceed any budget.
    #[test]
    fn nested_loops_hit_the_cost_limit(loops in proptest::collection::vec(proptest::sample::select(&LOOP_TEMPLATES[..]), 3..6)) {
        let source = loops.iter().rev().fold("1".to_owned(), |body, template| template.replace('@', &body));
        let large_list: Json = (0..2000).collect::<Vec<_>>().into();
        prop_assert_eq!(evaluate_with_self(&large_list, &source), Err(Error::CostLimit), "{}", source);
    }
}

/// Macros that visit every item regardless of the body `@`.
const LOOP_TEMPLATES: [&str; 11] = [
    "self.all(x, [@] != [])",
    "self.exists(x, [@] == [])",
    "self.exists_one(x, [@] == [])",
    "self.map(x, @)",
    "self.map(x, [@] != [], x)",
    "self.filter(x, [@] != [])",
    "self.all(i, x, [@] != [])",
    "self.transformList(i, x, @)",
    "self.transformMap(i, x, @)",
    "self.transformMapEntry(i, x, {i: @})",
    "self.sortBy(x, [@].size())",
];

#[test]
fn shared_values_are_charged_by_logical_size() {
    // Each level doubles the logical size while sharing memory.
    let doubled = (1..60)
        .rev()
        .fold("x59".to_owned(), |inner, level| format!("cel.bind(x{level}, [x{0}, x{0}], {inner})", level - 1));
    let doubled = format!("cel.bind(x0, [1], {doubled})");
    assert!(evaluate(&format!("{doubled}.size()")).is_ok());
    for source in [format!("{doubled} == {doubled}"), format!("'%s'.format([{doubled}])")] {
        assert_eq!(evaluate(&source).unwrap_err(), Error::CostLimit);
    }
    assert_eq!(evaluate(&doubled).unwrap().to_json(&mut Budget::new(10_000)), Err(Error::CostLimit));
}

#[test]
fn budgets_are_shared() {
    let program = Environment::new().compile("[1, 2, 3].all(x, x > 0)").unwrap();
    let mut budget = Budget::new(60);
    assert!(program.evaluate(&[], &mut budget).is_ok());
    let cost = 60 - budget.left();
    assert!(program.evaluate(&[], &mut budget).is_ok());
    assert_eq!(budget.left(), 60 - 2 * cost);
    assert_eq!(program.evaluate(&[], &mut budget).unwrap_err(), Error::CostLimit);
    assert_eq!(budget.left(), 0);
}

/// The numbers are upstream's, from the cost tests of its library.
#[test]
fn runtime_costs_match_upstream() {
    for (source, want) in [
        ("[1, 2, 3, 4, 5].sum()", 15),
        ("[uint(1), uint(2), uint(3), uint(4), uint(5)].max()", 20),
        ("['012345678901', '012345678901', '012345678901'].isSorted()", 13),
        ("'01234567890123456789012345678901234567890123456789'.indexOf('123')", 5),
        ("url('https://kubernetes.io/').getHost()", 4),
        ("ip('192.168.0.1').family()", 3),
        ("ip.isCanonical('2001:db8:3333:4444:5555:6666:7777:8888')", 8),
        ("cidr('192.168.0.0/16').containsCIDR(cidr('192.0.0.0/30'))", 7),
        ("cidr('192.168.0.0/16').containsIP('192.0.0.1')", 4),
        ("'ABCDEFGHIJ abcdefghij'.lowerAscii() == 'abcdefghij ABCDEFGHIJ'.lowerAscii()", 9),
        ("'abc 123 def 123'.replace('123', '456')", 3),
        ("'abc 123 def 123'.split(' ')", 3),
        ("['aa', 'bb', 'cc', 'd', 'e', 'f', 'g', 'h', 'i', 'j'].join(' ')", 15),
        ("'abc 123 def 123'.find('123')", 2),
        ("quantity('200M') == quantity('0.2G')", 3),
        ("quantity('50k').add(20).sub(quantity('100k')).asInteger() > 0", 6),
        ("sets.contains([1, 2, 3, 4], [2, 3])", 29),
        ("sets.equivalent([1, 2, 3], [3, 2, 1])", 39),
    ] {
        let mut budget = Budget::default();
        let initial_budget = budget.left();
        Environment::new().compile(source).unwrap().evaluate(&[], &mut budget).unwrap();
        assert_eq!(initial_budget - budget.left(), want, "{source}");
    }
}
