//! Parses and runs a workflow.
//!
//! A workflow is a policy that allows or denies a VM rental (`Request`), written in a subset of the GitHub Actions
//! syntax. Each step runs a built-in check, which may read public records through `Facts`, and outputs `allow` and a
//! list of `violations`.

use super::actions::Action;
use super::expression::Scope;
use super::{Request, yaml};
use crate::error::{ensure, invalid};
use crate::{Facts, Result};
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
    pub(super) fn run(&self, facts: &dyn Facts, request: &Request<'_>, mut inputs: Value) -> Result<()> {
        for (name, declaration) in self.on["workflow_dispatch"]["inputs"].as_object().into_iter().flatten() {
            if inputs[name].is_null() {
                inputs[name] = declaration["default"].clone();
            }
        }
        let mut scope = Scope::new(json!({"inputs": inputs}));
        for (name, job) in &self.jobs {
            scope.contexts["steps"] = json!({});
            for step in &job.steps {
                let outputs = step.run(facts, request, &mut scope)?;
                scope.contexts["steps"][&step.id] = json!({"outputs": outputs});
            }
            let allow = scope.interpolate(&job.outputs.allow)?;
            let allow = allow
                .trim()
                .parse()
                .map_err(|_| invalid(format!("job {name:?} must output true or false as allow, not {allow:?}")))?;
            let violations = scope.interpolate(&job.outputs.violations)?;
            let reason = serde_json::from_str::<Vec<String>>(&violations).map_or(violations, |list| list.join("; "));
            ensure!(
                allow,
                Forbidden,
                "{}",
                if reason.is_empty() { format!("job {name:?} returned false") } else { reason }
            );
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
