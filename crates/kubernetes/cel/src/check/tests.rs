//! Tests of `check`: messages, types and estimates.
#![allow(clippy::unwrap_used)]

use crate::testing::{TestFields, format_issues};
use crate::{Budget, Environment, Fields, Merge, Program, Type, Value};
use serde_json::json;
use std::sync::Arc;

/// A recursive object type.
#[derive(Debug)]
struct Recursive;

impl Fields for Recursive {
    fn name(&self) -> &str {
        "Endless"
    }

    fn field(&self, name: &str) -> Option<Type> {
        match name {
            "next" => Some(Type::object(Arc::new(Recursive))),
            "value" => Some(Type::INT),
            _ => None,
        }
    }
}

fn environment() -> Environment {
    let port =
        Type::object(Arc::new(TestFields("Port", vec![("port", Type::INT), ("name", Type::STRING.at_most(15))])));
    let spec = vec![
        ("replicas", Type::INT),
        ("my-field", Type::STRING.at_most(10)),
        ("namespace", Type::STRING),
        ("names", Type::list(Type::STRING.at_most(20)).at_most(100)),
        ("tags", Type::merged_list(Type::STRING.at_most(20), Merge::Set).at_most(10)),
        ("ports", Type::merged_list(port, Merge::Map(vec!["port".into()])).at_most(10)),
        ("labels", Type::map(Type::STRING.at_most(63)).at_most(50)),
        ("free", Type::DYN),
        ("when", Type::TIMESTAMP),
        ("many", Type::list(Type::STRING)),
    ];
    Environment::new()
        .variable("self", Type::object(Arc::new(TestFields("Spec", spec))))
        .variable("endless", Type::object(Arc::new(Recursive)))
        .object(
            "Object",
            Type::object(Arc::new(TestFields(
                "Object",
                vec![(
                    "spec",
                    Type::object(Arc::new(TestFields(
                        "Object.spec",
                        vec![
                            ("replicas", Type::INT),
                            (
                                "containers",
                                Type::list(Type::object(Arc::new(TestFields(
                                    "Object.spec.containers",
                                    vec![("name", Type::STRING)],
                                )))),
                            ),
                        ],
                    ))),
                )],
            ))),
        )
}

fn compile(source: &str) -> Program {
    environment().compile(source).unwrap_or_else(|issues| panic!("{}", format_issues(&issues)))
}

#[test]
fn errors_match_upstream() {
    for (source, want) in [
        ("self.x", "ERROR: <input>:1:5: undefined field 'x'\n | self.x\n | ....^"),
        ("has(self.x)", "ERROR: <input>:1:4: undefined field 'x'\n | has(self.x)\n | ...^"),
        ("foo", "ERROR: <input>:1:1: undeclared reference to 'foo' (in container '')\n | foo\n | ^"),
        (
            "self.replicas.foo()",
            "ERROR: <input>:1:18: undeclared reference to 'foo' (in container '')\n \
             | self.replicas.foo()\n | .................^",
        ),
        (
            "1 + 'a'",
            "ERROR: <input>:1:3: found no matching overload for '_+_' applied to '(int, string)'\n | 1 + 'a'\n | ..^",
        ),
        (
            "self.names.startsWith('a')",
            "ERROR: <input>:1:22: found no matching overload for 'startsWith' applied to 'list(string).(string)'\n \
             | self.names.startsWith('a')\n | .....................^",
        ),
        (
            "foo ||\n  bar",
            "ERROR: <input>:1:1: undeclared reference to 'foo' (in container '')\n | foo ||\n | ^\n\
             ERROR: <input>:2:3: undeclared reference to 'bar' (in container '')\n |   bar\n | ..^",
        ),
    ] {
        assert_eq!(format_issues(&environment().compile(source).unwrap_err()), want);
    }
    for (source, want) in [
        ("1 == 1.0", "found no matching overload for '_==_' applied to '(int, double)'"),
        ("size(1)", "found no matching overload for 'size' applied to '(int)'"),
        ("1 && true", "found no matching overload for '_&&_' applied to '(int, bool)'"),
        ("true || false || 1", "found no matching overload for '_||_' applied to '(bool, int)'"),
        ("1 ? 2 : 3", "found no matching overload for '_?_:_' applied to '(int, int, int)'"),
        ("true ? 1 : 'a'", "found no matching overload for '_?_:_' applied to '(bool, int, string)'"),
        ("self.names['a']", "found no matching overload for '_[_]' applied to '(list(string), string)'"),
        ("self.replicas.x", "type 'int' does not support field selection"),
        ("self.replicas.all(x, true)", "expression of type 'int' cannot be range of a comprehension"),
        ("self.names.all(x, 1)", "expected type 'bool' but found 'int'"),
        ("[1, 'a']", "expected type 'int' but found 'string'"),
        ("{'a': 1, 2: 3}", "expected type 'string' but found 'int'"),
        ("{[1]: 1}", "unsupported key type 'list(int)'"),
        ("[?1]", "expected type 'optional_type(int)' but found 'int'"),
        ("'a'.matches('(')", "invalid matches argument"),
        ("duration('1x')", "invalid duration argument"),
        ("timestamp('yesterday')", "invalid timestamp argument"),
        ("self.names.transformList(x, x, x)", "duplicate variable name: x"),
        ("self.replicas == null", "found no matching overload for '_==_' applied to '(int, null)'"),
        ("Foo{a: 1}", "undeclared reference to 'Foo' (in container '')"),
        ("Object{spec: 1}", "expected type of field 'spec' is 'Object.spec' but provided type is 'int'"),
        ("Object{foo: 1}", "undefined field 'foo'"),
        ("self.ports.sortBy(p, p)", "found no matching overload for '@sortByAssociatedKeys'"),
    ] {
        let issues = format_issues(&environment().compile(source).unwrap_err());
        assert!(issues.contains(want), "{source}: {issues}");
    }
    // Errors do not cascade, and their number is capped.
    assert_eq!(environment().compile("foo.bar.all(x, x.y + 1 > 2)").unwrap_err().len(), 1);
    assert_eq!(environment().compile(&["foo"; 99].join(" || ")).unwrap_err().len(), 20);
}

#[test]
fn infers_types() {
    for (source, want) in [
        ("self.replicas + 1", "int"),
        ("self.names.map(x, x.size())", "list(int)"),
        ("self.names.filter(x, x != '')", "list(string)"),
        ("self.names + []", "list(string)"),
        ("[]", "list(dyn)"),
        ("self.my__dash__field + self.__namespace__", "string"),
        ("self.labels.transformMap(k, v, v.size())", "map(string, int)"),
        ("self.labels.?app", "optional_type(string)"),
        ("self.labels.?app.orValue('')", "string"),
        ("self.names[?0].orValue('')", "string"),
        ("self.free.x + 1", "int"),
        ("self.free.x + self.free.y", "dyn"),
        ("self.free ? 1 : 2", "int"),
        ("endless.next.next.next.value", "int"),
        ("self.when == null ? '' : string(self.when)", "string"),
        ("Object{spec: Object.spec{replicas: 1}}", "Object"),
        ("cel.bind(x, self.ports, x.map(p, p.name))", "list(string)"),
        ("self.ports.sortBy(p, p.port)", "list(Port)"),
        ("url('http://a').getQuery()", "map(string, list(string))"),
        ("self.names.sum", ""),
    ] {
        match environment().compile(source) {
            Ok(program) => assert_eq!(program.output_type().to_string(), want, "{source}"),
            Err(issues) => assert!(want.is_empty(), "{}", format_issues(&issues)),
        }
    }
    assert_eq!(*compile("self.names.exists(x, x == 'a')").output_type(), Type::BOOL);
}

#[test]
fn nested_types_do_not_grow_exponentially() {
    // Each level uses the previous type twice.
    for grow in ["[x, x]", "{'a': x, 'b': x}", "[[x], [x]].map(y, [y])", "optional.of(x).or(optional.of(x))"] {
        let source = format!("cel.bind(x, {grow}, ").repeat(45) + "x == x" + &")".repeat(45);
        assert_eq!(environment().compile(&format!("cel.bind(x, 1, {source})")).map(|_| ()), Ok(()), "{grow}");
    }
}

#[test]
fn macro_variables_shadow_globals() {
    assert_eq!(compile("self.names.all(self, self == '')").output_type(), &Type::BOOL);
    assert!(!compile("[1].all(self, self == 1)").reads("self"));
    assert!(
        environment().compile("[1].all(x, true) && x == 1").unwrap_err()[0]
            .message
            .starts_with("undeclared reference to 'x'")
    );
}

#[test]
fn estimates_cost() {
    for (source, min, max) in [
        ("self.replicas > 1", 3, 3),
        ("has(self.replicas)", 1, 1),
        // Cost per item: 3 for the loop, 1 for the variable and 1 for the comparison.
        ("self.names.all(x, x.startsWith('a'))", 3, 503),
        ("self.names.map(x, x).size() > 0", 15, 1315),
        ("self.names.all(x, self.names.all(y, x != y))", 3, 100 * (3 + 3 + 100 * (3 + 2 + 2)) + 3),
        ("self.my__dash__field.matches('^[a-z]+$')", 4, 2 + 2 * 2),
        ("self.labels.all(k, self.labels[k].size() < 5)", 3, 50 * 9 + 3),
        ("'a' in self.labels", 3, 3),
        ("'a' in self.names", 2, 102),
        ("string(self.replicas) + 'a'", 4, 9),
        ("[1, 2, 3, 4, 5].sum()", 15, 15),
        ("'ABCDEFGHIJ abcdefghij'.lowerAscii() == 'abcdefghij ABCDEFGHIJ'.lowerAscii()", 7, 9),
        ("strings.quote('ABCDEFGHIJ abcdefghij') == strings.quote('ABCDEFGHIJ abcdefghij')", 7, 11),
        ("cidr('192.168.0.0/16').containsCIDR(cidr('192.0.0.0/30'))", 7, 11),
        ("sets.contains([1, 2, 3, 4], [2, 3])", 29, 29),
        ("self.many.slice(1, 3)", 13, 15),
        ("true || self.replicas > 1", 0, 3),
        ("self.replicas > 1 ? 1 : self.replicas + 1", 3, 6),
    ] {
        let estimate = compile(source).estimate();
        assert_eq!((estimate.min, estimate.max), (min, max), "{source}");
    }
    // Unknown sizes give estimates above any limit.
    for source in ["self.many.all(x, x.contains('a'))", "self.free.all(x, true)", "self.__namespace__ + 'a' == 'b'"] {
        assert!(compile(source).estimate().max > 10_000_000, "{source}");
    }
    // Size bounds propagate to derived values.
    assert!(compile("self.names.map(x, x + 'a').all(x, x.split(',').all(y, y != ''))").estimate().max < 100_000);
}

#[test]
fn a_low_estimate_does_not_lower_the_cost_of_an_evaluation() {
    let text = "a".repeat(100_000);
    for source in ["isURL(self)", "matches(self, 'b+')"] {
        let program = Environment::new().variable("self", Type::STRING).compile(source).unwrap();
        assert_eq!(program.estimate().max, 2, "{source}");
        let variables = [("self", Value::String(text.as_str().into()))];
        let result = program.evaluate(&variables, &mut Budget::new(5000));
        assert_eq!(result.map(|value| value.as_bool()), Err(crate::Error::CostLimit), "{source}");
    }
}

#[test]
fn reads_documents_by_type() {
    let type_ = environment().compile("self").unwrap().output_type().clone();
    let new = json!({
        "replicas": 3, "my-field": "x", "namespace": "n", "names": ["b", "a"], "tags": ["b", "a"],
        "ports": [{"port": 80, "name": "http"}, {"port": 443, "name": "https"}],
        "when": "2024-01-31T23:00:00-02:00", "unknown": 1,
    });
    let old = json!({
        "replicas": 3, "names": ["a", "b"], "tags": ["a", "b"],
        "ports": [{"port": 443, "name": "https"}, {"port": 80, "name": "web"}],
    });
    let environment = environment().variable("oldSelf", type_.clone());
    for source in [
        "self.my__dash__field == 'x' && self.__namespace__ == 'n' && has(self.my__dash__field) && !has(self.labels)",
        "self.when.getMonth() == 1 && self.when.getDate() == 1 && self.when.getHours() == 1",
        "self.names != oldSelf.names && self.tags == oldSelf.tags && self.ports != oldSelf.ports",
        "self.ports == self.ports && self == self && self != oldSelf",
        "self.tags + ['c', 'a'] == ['a', 'b', 'c'] && self.names + ['a'] == ['b', 'a', 'a']",
        "(self.ports + oldSelf.ports).map(p, p.name) == ['web', 'https']",
        "type(self.replicas) == int && type(self) != map",
        "!has(dyn(self).unknown)",
    ] {
        let program = environment.compile(source).unwrap_or_else(|issues| panic!("{}", format_issues(&issues)));
        let variables =
            [("self", Value::from_json(&new, &type_).unwrap()), ("oldSelf", Value::from_json(&old, &type_).unwrap())];
        let result = program.evaluate(&variables, &mut Budget::default());
        assert_eq!(result.map(|value| value.as_bool()), Ok(Some(true)), "{source}");
    }
    let invalid = json!({"replicas": "three", "when": "soon"});
    for (source, want) in [
        ("self.replicas > 1", "invalid data, expected int, got string"),
        ("self.when != self.when", "Invalid date-time formatted string soon"),
    ] {
        let variables = [("self", Value::from_json(&invalid, &type_).unwrap())];
        let result = environment.compile(source).unwrap().evaluate(&variables, &mut Budget::default());
        assert_eq!(result.unwrap_err().to_string(), want);
    }
}

/// Covers the use cases in the Kubernetes documentation of validation rules.
#[test]
fn evaluates_typical_validation_rules() {
    let named = |name| Type::object(Arc::new(TestFields(name, vec![("name", Type::STRING), ("value", Type::DYN)])));
    let fields = vec![
        ("least", Type::INT),
        ("replicas", Type::INT),
        ("most", Type::INT),
        ("states", Type::map(Type::INT)),
        ("environment", Type::merged_list(named("Variable"), Merge::Map(vec!["name".into()]))),
        ("created", Type::TIMESTAMP),
        ("lifetime", Type::DURATION),
        ("expires", Type::TIMESTAMP),
        ("surge", Type::DYN),
        ("primary", Type::STRING),
        ("blue", Type::merged_list(Type::STRING, Merge::Set)),
        ("green", Type::merged_list(Type::STRING, Merge::Set)),
        ("token", Type::BYTES),
    ];
    let type_ = Type::object(Arc::new(TestFields("Self", fields)));
    let document = json!({
        "least": 1, "replicas": 3, "most": 5, "states": {"Available": 3}, "primary": "HOME", "surge": "25%",
        "environment": [{"name": "HOME", "value": "root"}, {"name": "N", "value": 5}],
        "created": "2024-01-01T00:00:00Z", "lifetime": "24h", "expires": "2024-01-02T00:00:00Z",
        "blue": ["a", "b"], "green": ["c"], "token": "c2VjcmV0",
    });
    let environment = Environment::new().variable("self", type_.clone()).variable("oldSelf", type_.clone());
    for rule in [
        "self.least <= self.replicas && self.replicas <= self.most",
        "'Available' in self.states && self.states['Available'] == self.replicas",
        "(self.blue.size() == 0) == (self.green.size() == 0)",
        "self.environment.filter(e, e.name == 'HOME').all(e, e.value.matches('^[a-z]*$'))",
        "self.environment.exists_one(e, e.name == self.primary)",
        "!has(self.expires) || self.created + self.lifetime <= self.expires",
        "type(self.surge) == string ? self.surge.endsWith('%') : self.surge < 10",
        "self.blue.all(x, !(x in self.green)) && !sets.intersects(self.blue, self.green)",
        "self == oldSelf && self.replicas - oldSelf.replicas < 2",
        "oldSelf.environment.all(old, self.environment.exists(new, new.name == old.name))",
        "string(self.token) == 'secret' && self.token.size() == 6",
        "'%s has %d of %d'.format([self.primary, self.replicas, self.most]) == 'HOME has 3 of 5'",
        "duration(string(self.lifetime)) == duration('1440m')",
    ] {
        let program = environment.compile(rule).unwrap_or_else(|issues| panic!("{}", format_issues(&issues)));
        let value = || Value::from_json(&document, &type_).unwrap();
        let result = program.evaluate(&vec![("self", value()), ("oldSelf", value())], &mut Budget::default());
        assert_eq!(result.map(|value| value.as_bool()), Ok(Some(true)), "{rule}");
    }
}

#[test]
fn constructs_objects() {
    let program = compile(
        "Object{spec: Object.spec{replicas: 2 + 1, ?containers: optional.of([Object.spec.containers{name: 'a'}])}}",
    );
    let mut budget = Budget::default();
    let value = program.evaluate(&[], &mut budget).unwrap();
    assert_eq!(value.to_json(&mut budget).unwrap(), json!({"spec": {"replicas": 3, "containers": [{"name": "a"}]}}));
}

#[test]
fn programs_are_send_and_sync() {
    fn assert_send_sync<T: Send + Sync + 'static>(_: &T) {}
    assert_send_sync(&compile("self.names.all(x, x.matches('a'))"));
    assert_send_sync(&environment());
}

#[test]
fn open_objects_accept_any_field_but_check_nested_type_names() {
    let environment = Environment::new().variable("object", Type::DYN).object("Object", Type::open_object("Object"));
    let evaluate = |source: &str| {
        let program = environment.compile(source).map_err(|issues| issues[0].message.clone())?;
        let mut budget = Budget::default();
        let document = json!({"spec": {"replicas": 2}});
        let object = Value::from_json(&document, &Type::DYN).unwrap();
        Ok::<_, String>(program.evaluate(&[("object", object)], &mut budget).unwrap().to_json(&mut budget).unwrap())
    };
    assert_eq!(
        evaluate(
            "Object{spec: Object.spec{replicas: object.spec.replicas + 1, items: [Object.spec.items{a: 1}], ?b: optional.none()}}"
        ),
        Ok(json!({"spec": {"replicas": 3, "items": [{"a": 1}]}}))
    );
    assert_eq!(
        evaluate("Object{metadata: Object.metadata{labels: {'a': 'b'}}}"),
        Ok(json!({"metadata": {"labels": {"a": "b"}}}))
    );
    let invalid = evaluate("Object{spec: Object.spec.selector{}}").unwrap_err();
    assert_eq!(invalid, "expected type of field 'spec' is 'Object.spec' but provided type is 'Object.spec.selector'");
}

#[test]
fn macros_cannot_nest_a_type_without_limit() {
    let brackets = format!("{}x{}", "[".repeat(64), "]".repeat(64));
    for (wrapper, doublings) in [(brackets.as_str(), 9), ("{1:x}", 9), ("optional.of(x)", 9), ("[1].map(y,x)", 9)] {
        let issues = Environment::new().compile(&crate::testing::wrap_repeatedly(wrapper, doublings)).unwrap_err();
        assert_eq!(issues[0].message, "type is nested more than 256 levels deep", "{wrapper}");
    }
    Environment::new().compile(&crate::testing::wrap_repeatedly("[x]", 8)).unwrap();
}

#[test]
fn large_literal_patterns_are_compiled_at_the_cost_of_the_evaluation() {
    let cost = |source: &str| {
        let mut budget = Budget::default();
        let result = Environment::new().compile(source).unwrap().evaluate(&[], &mut budget);
        assert_eq!(result.map(|value| value.as_bool()), Ok(Some(false)), "{source}");
        Budget::default().left() - budget.left()
    };
    assert!(cost("'a'.matches('^[b-z]{1,63}$') || 'a'.matches('b+')") < 100);
    let large = r"'a'.matches(r'\pL{10}')";
    assert!(cost(large) > 16_000);
    let issues = Environment::new().compile(&format!("{large} || 'a'.matches('(')")).unwrap_err();
    assert_eq!(issues[0].message, "invalid matches argument");
}
