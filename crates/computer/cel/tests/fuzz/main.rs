//! Fuzzes compilation and evaluation for panics and excessive run time.
//!
//! For a longer run, use `FUZZ_SECONDS=600 cargo test --release -p cel --test fuzz`.

use cel::{Budget, Environment, Type, Value};
use serde_json::json;
use test_support::fuzz;

/// Lower than the production limit, so that many inputs can be tried.
const BUDGET: u64 = 50_000;

#[test]
fn fuzz_expressions() {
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
