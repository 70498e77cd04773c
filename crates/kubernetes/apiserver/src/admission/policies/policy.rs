//! The parts that validating and mutating policies share: matching, variables and bindings.

use super::denial::Denial;
use super::params::{ParamKind, ParamRef};
use crate::expressions::{Activation, Compiler, Conditions, Declarations, Expression, Inputs, PolicyVariables};
use apimachinery::admission_rules::Criteria;
use apimachinery::status::abbreviate;
use cel::Type;
use serde_json::Value;

/// A compiled policy. `T` holds its validations or mutations.
#[derive(Debug)]
pub(super) struct Policy<T> {
    pub(super) name: String,
    /// The parsed `matchConstraints`, or the parse error.
    pub(super) criteria: Result<Criteria, String>,
    pub(super) param_kind: Option<ParamKind>,
    /// Whether `failurePolicy` is `Fail`.
    pub(super) fails_closed: bool,
    conditions: Conditions,
    pub(super) variables: PolicyVariables,
    /// Whether any expression uses `authorizer`.
    pub(super) uses_authorizer: bool,
    pub(super) bindings: Vec<Binding>,
    pub(super) body: T,
}

/// A parsed policy binding.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) name: String,
    pub(super) criteria: Result<Criteria, String>,
    pub(super) params: Option<ParamRef>,
    /// Whether `validationActions` contains `Deny`.
    pub(super) denies: bool,
    /// Whether `validationActions` contains `Warn`.
    pub(super) warns: bool,
    /// Whether `validationActions` contains `Audit`.
    pub(super) audits: bool,
    /// The original `validationActions`, for audit annotations.
    pub(super) actions: Value,
}

/// The part of a policy that is specific to validation or mutation.
pub(super) trait PolicyBody: Sized {
    /// Compiles the validations or mutations in the policy's `spec`. The policy's variables are already defined in
    /// `compiler`.
    fn compile(compiler: &Compiler, spec: &Value) -> Self;
    fn expressions(&self) -> Vec<&Expression>;
    /// Names a policy and its binding in a denial message.
    fn describe(policy: &str, binding: Option<&str>) -> String;
}

impl<T: PolicyBody> Policy<T> {
    /// Compiles a policy together with its `bindings`.
    pub(super) fn compile(policy: &Value, bindings: &[&Value]) -> Self {
        let (name, spec) = (string_or_empty(&policy["metadata"]["name"]), &policy["spec"]);
        let param_kind = spec["paramKind"].is_object().then(|| ParamKind::parse(&spec["paramKind"]));
        let params = param_kind.is_some().then_some(Type::DYN);
        let mut compiler = Compiler::new(&Declarations { params, ..Declarations::default() });
        for variable in spec["variables"].as_array().into_iter().flatten() {
            compiler.define(&string_or_empty(&variable["name"]), &string_or_empty(&variable["expression"]));
        }
        let conditions = Conditions::compile(&compiler, &spec["matchConditions"]);
        let body = T::compile(&compiler, spec);
        let variables = compiler.finish();
        let uses_authorizer = {
            let mut expressions = variables.expressions().chain(conditions.expressions()).chain(body.expressions());
            expressions.any(Expression::uses_authorizer)
        };
        Self {
            criteria: parse_criteria(&spec["matchConstraints"]),
            param_kind,
            fails_closed: spec["failurePolicy"] != "Ignore",
            uses_authorizer,
            conditions,
            variables,
            bindings: bindings.iter().copied().map(Binding::parse).collect(),
            body,
            name,
        }
    }

    /// Evaluates the `matchConditions`. With `failurePolicy: Ignore`, an error counts as no match.
    pub(super) fn matches_conditions(&self, inputs: Inputs<'_>) -> Result<bool, String> {
        match self.conditions.matches(&mut Activation::new(inputs, &self.variables)) {
            Err(_) if !self.fails_closed => Ok(false),
            result => result,
        }
    }
}

impl<T: PolicyBody> Policy<T> {
    /// Builds a denial attributed to `binding`, or to the policy itself.
    pub(super) fn deny(&self, binding: Option<&Binding>, detail: &str, reason: Option<String>) -> Denial {
        let subject = T::describe(&self.name, binding.map(|binding| binding.name.as_str()));
        Denial { message: format!("{subject} denied request: {}", abbreviate(detail)), reason }
    }

    /// Builds the denial for a policy or binding that cannot be evaluated.
    pub(super) fn misconfigured(&self, binding: Option<&Binding>, message: &str) -> Denial {
        let subject = if binding.is_some() { "binding" } else { "policy" };
        self.deny(binding, &format!("failed to configure {subject}: {message}"), None)
    }
}

impl Binding {
    fn parse(binding: &Value) -> Self {
        let spec = &binding["spec"];
        let has_action = |action: &str| {
            let mut actions = spec["validationActions"].as_array().into_iter().flatten();
            actions.any(|listed| listed == action)
        };
        Self {
            name: string_or_empty(&binding["metadata"]["name"]),
            criteria: parse_criteria(&spec["matchResources"]),
            params: spec["paramRef"].is_object().then(|| ParamRef::parse(&spec["paramRef"])),
            denies: has_action("Deny"),
            warns: has_action("Warn"),
            audits: has_action("Audit"),
            actions: spec["validationActions"].clone(),
        }
    }
}

fn parse_criteria(resources: &Value) -> Result<Criteria, String> {
    Criteria::of_policy(resources).map_err(|error| error.message)
}

pub(super) fn string_or_empty(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
