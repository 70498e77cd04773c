//! Shared test helpers.
#![allow(clippy::unwrap_used)]

use crate::{Budget, Environment, Error, Issue, Type, Value};
use serde_json::{Value as Json, json};

/// Small, so that cost limit tests finish quickly in debug builds.
const BUDGET: u64 = 50_000;

/// Evaluates an expression without variables.
pub(crate) fn evaluate(source: &str) -> Result<Value<'static>, Error> {
    let program = Environment::new().compile(source).unwrap_or_else(|issues| panic!("{}", format_issues(&issues)));
    program.evaluate(&[], &mut Budget::new(BUDGET))
}

/// Asserts that each expression is true.
pub(crate) fn assert_true(sources: &[&str]) {
    for source in sources {
        assert_eq!(evaluate(source).map(|value| value.as_bool()), Ok(Some(true)), "{source}");
    }
}

/// Asserts that each expression fails at runtime with the given message.
pub(crate) fn assert_errors(sources: &[(&str, &str)]) {
    for (source, want) in sources {
        match evaluate(source) {
            Ok(value) => panic!("{source} is {value:?}"),
            Err(error) => assert_eq!(error.to_string(), *want, "{source}"),
        }
    }
}

/// Evaluates an expression with `self` bound to `document` as `dyn`.
pub(crate) fn evaluate_with_self(document: &Json, source: &str) -> Result<Json, Error> {
    let environment = Environment::new().variable("self", Type::DYN);
    let program = environment.compile(source).unwrap_or_else(|issues| panic!("{}", format_issues(&issues)));
    let mut budget = Budget::new(BUDGET);
    let value = program.evaluate(&[("self", Value::from_json(document, &Type::DYN)?)], &mut budget)?;
    value.to_json(&mut budget)
}

pub(crate) fn format_issues(issues: &[Issue]) -> String {
    issues.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// An object type for tests: fields by name.
#[derive(Debug)]
pub(crate) struct TestFields(pub(crate) &'static str, pub(crate) Vec<(&'static str, Type)>);

impl crate::Fields for TestFields {
    fn name(&self) -> &str {
        self.0
    }

    fn field(&self, name: &str) -> Option<Type> {
        self.1.iter().find(|(field, _)| *field == name).map(|(_, type_)| type_.clone())
    }
}

/// A sample document that resembles a Deployment.
pub(crate) fn deployment() -> Json {
    json!({
        "metadata": {"name": "web", "labels": {"app": "web", "example.com/tier": "front"}},
        "spec": {"replicas": 3, "containers": [
            {"name": "a", "image": "registry.example/a:1", "ports": [80, 443]},
            {"name": "b", "image": "registry.example/b", "ports": []},
        ]},
    })
}

/// Returns an expression that applies `wrapper`, in which `x` is the operand, 2^`doublings` times to 1. Its own nesting
/// grows by only a few levels with each doubling.
pub(crate) fn wrap_repeatedly(wrapper: &str, doublings: u32) -> String {
    let body = (0..doublings).fold(wrapper.to_owned(), |body, _| format!("cel.bind(x,{body},{body})"));
    format!("cel.bind(x,1,{body})")
}
