//! Expressions from outside are compiled and evaluated without panics and in time, whatever they are.
//!
//! `FUZZ_SECONDS=600 cargo test --release -p cel --test fuzz` looks longer than a test run does.

use cel::{Budget, Environment, Type, Value};
use serde_json::json;
use test_support::fuzz;

/// As much as one rule of a custom resource may cost is too slow for as many as are tried here.
const BUDGET: u64 = 50_000;

#[test]
fn expressions() {
    fuzz(include_str!("corpus.txt"), |input| {
        let source = String::from_utf8_lossy(input);
        let Ok(program) = Environment::new().variable("self", Type::DYN).compile(&source) else { return };
        let _ = program.estimate();
        let document = json!({
            "metadata": {"labels": {"app": "web"}},
            "spec": {"replicas": 3, "containers": [{"name": "a", "image": "i", "ports": [80]}, {"name": "b"}]},
        });
        let Ok(document) = Value::from_json(&document, &Type::DYN) else { return };
        let mut budget = Budget::new(BUDGET);
        if let Ok(value) = program.evaluate(&[("self", document)], &mut budget) {
            let _ = value.to_json(&mut budget);
        }
    });
}
