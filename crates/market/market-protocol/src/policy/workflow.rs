//! Parses and runs a workflow. Each step runs a built-in action, which outputs `allow` and a list of `violations`.

use super::actions::{ARGUMENT_NAMES, Action};
use super::expression::{Scope, to_text};
use super::{Request, yaml};
use crate::error::{ensure, invalid};
use crate::{ErrorKind, Facts, Result};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const MAX_STEPS: usize = 16;

#[derive(Deserialize)]
pub(super) struct Workflow {
    #[serde(default)]
    on: Value,
    jobs: BTreeMap<String, Job>,
}

/// Jobs and steps reject unknown fields, because ignoring `run` or `needs` could turn a denial into an approval.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Job {
    #[serde(default, rename = "name")]
    _name: IgnoredAny,
    #[serde(default, rename = "runs-on")]
    _runs_on: IgnoredAny,
    #[serde(default)]
    steps: Vec<Step>,
    outputs: Outputs,
}

#[derive(Deserialize)]
struct Outputs {
    allow: Value,
    #[serde(default)]
    violations: Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    #[serde(default, rename = "name")]
    _name: IgnoredAny,
    #[serde(default)]
    id: String,
    #[serde(rename = "if")]
    condition: Option<Value>,
    uses: Action,
    #[serde(default)]
    with: Map<String, Value>,
}

impl Workflow {
    pub(super) fn parse(source: &Value) -> Result<Self> {
        let document = source.as_str().map_or_else(|| Ok(source.clone()), yaml::parse)?;
        let workflow: Self =
            serde_json::from_value(document).map_err(|error| invalid(format!("invalid workflow: {error}")))?;
        ensure!(!workflow.jobs.is_empty(), InvalidRequest, "the workflow has no jobs");
        let steps: usize = workflow.jobs.values().map(|job| job.steps.len()).sum();
        ensure!(steps <= MAX_STEPS, InvalidRequest, "the workflow has more than {MAX_STEPS} steps");
        Ok(workflow)
    }

    /// Succeeds if the `allow` output of every job is `true`.
    pub(super) fn run(&self, facts: &dyn Facts, request: &Request<'_>, inputs: Value) -> Result<()> {
        let mut scope = self.scope(inputs);
        self.jobs.iter().try_for_each(|(name, job)| job.run(name, facts, request, &mut scope))
    }

    /// Runs every job, and returns the first error that is not a denial.
    pub(super) fn lint(&self, facts: &dyn Facts, request: &Request<'_>, inputs: Value) -> Result<()> {
        let mut scope = self.scope(inputs);
        for (name, job) in &self.jobs {
            let result =
                job.check_names(&scope.contexts["inputs"]).and_then(|()| job.run(name, facts, request, &mut scope));
            if let Err(error) = result
                && error.kind != ErrorKind::Forbidden
            {
                return Err(invalid(format!("job {name:?}: {error}")));
            }
        }
        Ok(())
    }

    /// Returns the scope of the workflow's expressions, with defaults for the missing inputs.
    fn scope(&self, mut inputs: Value) -> Scope {
        for (name, declaration) in self.on["workflow_dispatch"]["inputs"].as_object().into_iter().flatten() {
            if inputs[name].is_null() {
                inputs[name] = declaration["default"].clone();
            }
        }
        Scope::new(json!({"inputs": inputs}))
    }
}

impl Job {
    fn run(&self, name: &str, facts: &dyn Facts, request: &Request<'_>, scope: &mut Scope) -> Result<()> {
        scope.contexts["steps"] = json!({});
        for step in &self.steps {
            let outputs = step.run(facts, request, scope)?;
            scope.contexts["steps"][&step.id] = json!({"outputs": outputs});
        }
        let allow = scope.interpolate(&self.outputs.allow)?;
        let allow = allow
            .trim()
            .parse()
            .map_err(|_| invalid(format!("a job must output true or false as allow, not {allow:?}")))?;
        let violations = scope.interpolate(&self.outputs.violations)?;
        let reason = serde_json::from_str::<Vec<String>>(&violations).map_or(violations, |list| list.join("; "));
        ensure!(
            allow,
            Forbidden,
            "{}",
            if reason.is_empty() { format!("job {name:?} returned false") } else { reason }
        );
        Ok(())
    }

    /// Rejects the duplicate and misspelled names that `run` would ignore.
    fn check_names(&self, inputs: &Value) -> Result<()> {
        for (index, Step { id, with, .. }) in self.steps.iter().enumerate() {
            let is_unique = id.is_empty() || self.steps[..index].iter().all(|earlier| earlier.id != *id);
            ensure!(is_unique, InvalidRequest, "two steps have the id {id:?}");
            for name in with.keys() {
                ensure!(
                    inputs.get(name).is_some(),
                    InvalidRequest,
                    "unknown input {name:?}; pass arguments in policy-args"
                );
            }
            let arguments = with.get("policy-args").map(to_text).unwrap_or_default();
            for name in serde_json::from_str::<Map<_, _>>(&arguments).unwrap_or_default().keys() {
                let is_known = ARGUMENT_NAMES.contains(&name.as_str());
                ensure!(is_known, InvalidRequest, "unknown argument {name:?}; use {}", ARGUMENT_NAMES.join(" or "));
            }
        }
        Ok(())
    }
}

impl Step {
    /// Returns the step's outputs, which are empty if the step is skipped.
    fn run(&self, facts: &dyn Facts, request: &Request<'_>, scope: &mut Scope) -> Result<Value> {
        if let Some(condition) = &self.condition
            && !scope.condition(condition)?
        {
            return Ok(json!({"allow": "", "violations": ""}));
        }
        let mut inputs = scope.contexts["inputs"].clone();
        for (name, template) in &self.with {
            inputs[name] = scope.interpolate(template)?.into();
        }
        let violation = self.uses.run(facts, request, &inputs)?;
        Ok(json!({"allow": violation.is_none(), "violations": violation.as_slice()}))
    }
}
