//! Parses, checks and evaluates CEL expressions.

use cel::{Budget, Environment, Type, Value};
use serde_json::json;
use std::sync::LazyLock;

/// Lower than the production limit, so that many inputs can be tried.
const BUDGET: u64 = 50_000;

/// The name, type and value of each variable.
static VARIABLES: LazyLock<[(&str, Type, serde_json::Value); 4]> = LazyLock::new(|| {
    let document = json!({
        "metadata": {"labels": {"app": "web"}},
        "spec": {"replicas": 3, "containers": [{"name": "a", "image": "i", "ports": [80]}, {"name": "b"}]},
    });
    [
        ("self", Type::DYN, document),
        ("name", Type::STRING.at_most(63), json!("caf\u{e9}")),
        ("numbers", Type::list(Type::INT).at_most(10), json!([i64::MIN, -1, 0, i64::MAX])),
        ("labels", Type::map(Type::STRING), json!({"app": "web", "": ""})),
    ]
});

/// Returns the seed file, and the expressions in the tests of the function library, which call every function.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let library_tests = include_str!("../../../kubernetes/cel/src/library/tests.rs");
    let first_string_literal = |line: &str| {
        let literal = line.trim_start().trim_start_matches('(');
        serde_json::Deserializer::from_str(literal).into_iter::<String>().next()?.ok()
    };
    let mut seeds = crate::text_seeds(include_str!("../seeds/cel.txt"));
    seeds.extend(library_tests.lines().filter_map(first_string_literal).map(String::into_bytes));
    seeds
}

pub(crate) fn run(input: &[u8]) {
    let declare =
        |environment: Environment, (name, type_, _): &(&str, Type, _)| environment.variable(name, type_.clone());
    let environment = VARIABLES.iter().fold(Environment::new(), declare);
    let Ok(program) = environment.compile(&String::from_utf8_lossy(input)) else { return };
    let _ = program.estimate();
    let variables = VARIABLES
        .each_ref()
        .map(|(name, type_, json)| (*name, Value::from_json(json, type_).expect("the value has its type")));
    let mut budget = Budget::new(BUDGET);
    if let Ok(value) = program.evaluate(&variables, &mut budget) {
        let _ = value.to_json(&mut budget);
    }
}
