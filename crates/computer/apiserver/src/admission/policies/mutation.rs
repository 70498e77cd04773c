//! Evaluates the mutations of a MutatingAdmissionPolicy.

use super::policy::{Policy, PolicyBody, text};
use crate::expressions::{Activation, CONFIGURATION, COST_BUDGET, Compiler, Expression, Inputs, PATCHES, Purpose};
use apimachinery::managed::{atomics, merge};
use apimachinery::patch::apply_operations;
use apimachinery::schema::Schema;
use cel::Budget;
use serde_json::Value;

/// The compiled `spec.mutations`, in order.
#[derive(Debug)]
pub(super) struct Mutations {
    pub(super) mutations: Vec<Mutation>,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(super) reinvoke_if_needed: bool,
}

#[derive(Debug)]
pub(super) struct Mutation {
    patch_type: PatchType,
    expression: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PatchType {
    /// The expression returns an apply configuration to merge into the object.
    Configuration,
    /// The expression returns JSON Patch operations.
    Patch,
}

impl PolicyBody for Mutations {
    fn compile(compiler: &Compiler, spec: &Value) -> Self {
        let compile = |mutation: &Value| {
            let (patch_type, field, expected) = match mutation["patchType"].as_str() {
                Some("JSONPatch") => (PatchType::Patch, "jsonPatch", PATCHES.clone()),
                _ => (PatchType::Configuration, "applyConfiguration", CONFIGURATION.clone()),
            };
            let source = text(&mutation[field]["expression"]);
            Mutation { patch_type, expression: compiler.compile(Purpose::Patch, &source, &[expected]) }
        };
        Self {
            mutations: spec["mutations"].as_array().into_iter().flatten().map(compile).collect(),
            reinvoke_if_needed: spec["reinvocationPolicy"] == "IfNeeded",
        }
    }

    fn expressions(&self) -> Vec<&Expression> {
        self.mutations.iter().map(|mutation| &mutation.expression).collect()
    }

    fn describe(policy: &str, binding: Option<&str>) -> String {
        match binding {
            Some(binding) => format!("policy '{policy}' with binding '{binding}'"),
            None => format!("policy {policy:?}"),
        }
    }
}

impl Policy<Mutations> {
    /// Applies one mutation to `inputs.object`. Error messages match kube-apiserver.
    pub(super) fn apply(&self, mutation: &Mutation, inputs: Inputs<'_>, schema: &Schema) -> Result<Value, String> {
        let mut budget = Budget::new(COST_BUDGET);
        let result = Activation::new(inputs, &self.variables).evaluate(&mutation.expression, &mut budget);
        let result = result.map_err(|why| why.to_string())?.to_json(&mut budget).map_err(|why| why.to_string())?;
        match mutation.patch_type {
            PatchType::Configuration => {
                merge_configuration(schema, inputs.object, result).map_err(|why| format!("error applying patch: {why}"))
            }
            PatchType::Patch => match apply_operations(inputs.object, result.as_array().map_or(&[], Vec::as_slice)) {
                // A failed `test` operation means that the patch does not apply to this object.
                Err(failed) if failed.is_test => Ok(inputs.object.clone()),
                Err(failed) => Err(format!("JSON Patch: {}", failed.why)),
                Ok(patched) if patched.is_object() => Ok(with_kind(patched, inputs.object)),
                Ok(_) => Err("JSON Patch: the result is not an object".into()),
            },
        }
    }
}

/// Merges an apply configuration into an object.
fn merge_configuration(schema: &Schema, object: &Value, configuration: Value) -> Result<Value, String> {
    let configuration = with_kind(configuration, object);
    if let Some(unknown) = schema.unknown_fields(&configuration).first() {
        return Err(format!(
            "failed to convert patch object to typed object: .{unknown}: field not declared in schema"
        ));
    }
    // Setting one field of an atomic value would silently remove its other fields.
    let atomic_paths = atomics(schema, &configuration);
    if !atomic_paths.is_empty() {
        let atomic_paths = atomic_paths.join(", ");
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {atomic_paths}"
        ));
    }
    merge(schema, object, &configuration).map_err(|why| format!("failed to merge patch: {why}"))
}

/// Copies `apiVersion` and `kind` from `other` to `object`.
fn with_kind(mut object: Value, other: &Value) -> Value {
    for field in ["apiVersion", "kind"] {
        object[field] = other[field].clone();
    }
    object
}
