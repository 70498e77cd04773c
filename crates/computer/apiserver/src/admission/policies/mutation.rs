//! Changes objects by the expressions of a MutatingAdmissionPolicy. Pure.

use super::policy::{Body, Policy, text};
use crate::expressions::{BUDGET, CONFIGURATION, Compiler, Expression, Inputs, PATCHES, Purpose, Scene};
use apimachinery::managed::{atomics, merge};
use apimachinery::patch::operate;
use apimachinery::schema::Schema;
use cel::Budget;
use serde_json::Value;

/// What a mutating policy changes, in this order.
#[derive(Debug)]
pub(super) struct Mutations {
    pub(super) steps: Vec<Step>,
    /// Whether it wants to know of changes that others make later.
    pub(super) again: bool,
}

/// One change.
#[derive(Debug)]
pub(super) struct Step {
    form: Form,
    expression: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// The expression gives fields that are put over those of the object.
    Configuration,
    /// It gives the steps of a JSON patch.
    Patch,
}

impl Body for Mutations {
    fn compile(compiler: &Compiler, spec: &Value) -> Self {
        let step = |mutation: &Value| {
            let (form, field, wanted) = match mutation["patchType"].as_str() {
                Some("JSONPatch") => (Form::Patch, "jsonPatch", PATCHES.clone()),
                _ => (Form::Configuration, "applyConfiguration", CONFIGURATION.clone()),
            };
            let source = text(&mutation[field]["expression"]);
            Step { form, expression: compiler.compile(Purpose::Patch, &source, &[wanted]) }
        };
        Self {
            steps: spec["mutations"].as_array().into_iter().flatten().map(step).collect(),
            again: spec["reinvocationPolicy"] == "IfNeeded",
        }
    }

    fn expressions(&self) -> Vec<&Expression> {
        self.steps.iter().map(|step| &step.expression).collect()
    }

    fn called(policy: &str, binding: Option<&str>) -> String {
        match binding {
            Some(binding) => format!("policy '{policy}' with binding '{binding}'"),
            None => format!("policy {policy:?}"),
        }
    }
}

impl Policy<Mutations> {
    /// What a step makes of the object among the inputs.
    ///
    /// # Errors
    /// Why it cannot be done, in the words of a Kubernetes API server.
    pub(super) fn take(&self, step: &Step, inputs: Inputs<'_>, schema: &Schema) -> Result<Value, String> {
        let mut budget = Budget::new(BUDGET);
        let made = Scene::new(inputs, &self.variables).evaluate(&step.expression, &mut budget);
        let made = made.map_err(|why| why.to_string())?.to_json(&mut budget).map_err(|why| why.to_string())?;
        match step.form {
            Form::Configuration => {
                configure(schema, inputs.object, made).map_err(|why| format!("error applying patch: {why}"))
            }
            Form::Patch => match operate(inputs.object, made.as_array().map_or(&[], Vec::as_slice)) {
                // Then the patch is not meant for this object.
                Err(failed) if failed.is_test => Ok(inputs.object.clone()),
                Err(failed) => Err(format!("JSON Patch: {}", failed.why)),
                Ok(patched) if patched.is_object() => Ok(with_kind(patched, inputs.object)),
                Ok(_) => Err("JSON Patch: what it leaves is not an object".into()),
            },
        }
    }
}

/// Puts the fields of a configuration over those of an object.
fn configure(schema: &Schema, object: &Value, configuration: Value) -> Result<Value, String> {
    let configuration = with_kind(configuration, object);
    if let Some(unknown) = schema.unknown_fields(&configuration).first() {
        return Err(format!(
            "failed to convert patch object to typed object: .{unknown}: field not declared in schema"
        ));
    }
    // Who sets one field of such a thing would remove the others without knowing.
    let whole = atomics(schema, &configuration);
    if !whole.is_empty() {
        let whole = whole.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {whole}"));
    }
    merge(schema, object, &configuration).map_err(|why| format!("failed to merge patch: {why}"))
}

/// An object of the same kind as another one, whatever it said.
fn with_kind(mut object: Value, other: &Value) -> Value {
    for field in ["apiVersion", "kind"] {
        object[field] = other[field].clone();
    }
    object
}
