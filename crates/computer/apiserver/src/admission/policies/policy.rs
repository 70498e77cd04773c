//! What validating and mutating policies have in common: which writes they are about, and what binds them.

use super::params::{ParamKind, ParamRef};
use super::refusal::Refusal;
use crate::expressions::{Compiler, Composed, Conditions, Expression, Inputs, Scene, Scope};
use apimachinery::admission_rules::Criteria;
use cel::Type;
use serde_json::Value;

/// A policy with what it does.
#[derive(Debug)]
pub(super) struct Policy<T> {
    pub(super) name: String,
    /// Why nobody can tell which writes it is about, if it is so.
    pub(super) criteria: Result<Criteria, String>,
    pub(super) param_kind: Option<ParamKind>,
    /// Whether a write is refused when the policy cannot judge it.
    pub(super) strict: bool,
    conditions: Conditions,
    pub(super) variables: Composed,
    /// Whether an expression asks what somebody may do.
    pub(super) asks: bool,
    pub(super) bindings: Vec<Binding>,
    pub(super) body: T,
}

/// What puts a policy into force.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) name: String,
    pub(super) criteria: Result<Criteria, String>,
    pub(super) params: Option<ParamRef>,
    /// Whether a violation refuses the write.
    pub(super) denies: bool,
    /// Whether the client is warned of it.
    pub(super) warns: bool,
    /// Whether it is noted.
    pub(super) audits: bool,
    /// All that, as it is written.
    pub(super) actions: Value,
}

/// The part of a policy that tells the kinds of policies apart.
pub(super) trait Body: Sized {
    /// Compiles it after the variables.
    fn compile(compiler: &Compiler, spec: &Value) -> Self;
    /// Its expressions.
    fn expressions(&self) -> Vec<&Expression>;
    /// What clients are told that refuses their write.
    fn called(policy: &str, binding: Option<&str>) -> String;
}

impl<T: Body> Policy<T> {
    /// Compiles a policy and takes its bindings out of all.
    pub(super) fn read(policy: &Value, bindings: &[Value]) -> Self {
        let (name, spec) = (text(&policy["metadata"]["name"]), &policy["spec"]);
        let param_kind = spec["paramKind"].is_object().then(|| ParamKind::read(&spec["paramKind"]));
        let params = param_kind.is_some().then_some(Type::DYN);
        let mut compiler = Compiler::new(&Scope { params, ..Scope::default() });
        for variable in spec["variables"].as_array().into_iter().flatten() {
            compiler.define(&text(&variable["name"]), &text(&variable["expression"]));
        }
        let conditions = Conditions::compile(&compiler, &spec["matchConditions"]);
        let body = T::compile(&compiler, spec);
        let variables = compiler.finish();
        let asks = {
            let mut all = variables.expressions().chain(conditions.expressions()).chain(body.expressions());
            all.any(Expression::asks_for_permissions)
        };
        Self {
            criteria: criteria(&spec["matchConstraints"]),
            param_kind,
            strict: spec["failurePolicy"] != "Ignore",
            asks,
            conditions,
            variables,
            bindings: bindings.iter().filter(|binding| binds(binding, policy)).map(Binding::read).collect(),
            body,
            name,
        }
    }

    /// Whether a write meets the conditions; an error if nobody can tell and the policy is strict.
    pub(super) fn concerns(&self, inputs: Inputs<'_>) -> Result<bool, String> {
        match self.conditions.hold(&mut Scene::new(inputs, &self.variables)) {
            Err(_) if !self.strict => Ok(false),
            held => held,
        }
    }
}

impl<T: Body> Policy<T> {
    /// A refusal in the name of a binding, or of the policy itself.
    pub(super) fn refuse(&self, binding: Option<&Binding>, why: &str, reason: Option<String>) -> Refusal {
        let called = T::called(&self.name, binding.map(|binding| binding.name.as_str()));
        Refusal { message: format!("{called} denied request: {why}"), reason }
    }

    /// The refusal when it cannot even be asked.
    pub(super) fn misconfigured(&self, binding: Option<&Binding>, why: &str) -> Refusal {
        let what = if binding.is_some() { "binding" } else { "policy" };
        self.refuse(binding, &format!("failed to configure {what}: {why}"), None)
    }
}

impl Binding {
    fn read(binding: &Value) -> Self {
        let spec = &binding["spec"];
        let has = |action: &str| {
            let mut actions = spec["validationActions"].as_array().into_iter().flatten();
            actions.any(|given| given == action)
        };
        Self {
            name: text(&binding["metadata"]["name"]),
            criteria: criteria(&spec["matchResources"]),
            params: spec["paramRef"].is_object().then(|| ParamRef::read(&spec["paramRef"])),
            denies: has("Deny"),
            warns: has("Warn"),
            audits: has("Audit"),
            actions: spec["validationActions"].clone(),
        }
    }
}

/// Whether a binding puts this policy into force.
pub(super) fn binds(binding: &Value, policy: &Value) -> bool {
    binding["spec"]["policyName"] == policy["metadata"]["name"]
}

fn criteria(resources: &Value) -> Result<Criteria, String> {
    Criteria::of_policy(resources).map_err(|why| why.message)
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
