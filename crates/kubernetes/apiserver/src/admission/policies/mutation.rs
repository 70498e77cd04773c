//! Evaluates the mutations of a MutatingAdmissionPolicy.

use super::policy::{Policy, PolicyBody, string_or_empty};
use crate::expressions::{
    APPLY_CONFIGURATION_TYPE, Activation, COST_BUDGET, Compiler, Expression, Inputs, JSON_PATCH_LIST_TYPE, Purpose,
};
use crate::storage::defaulting::MAX_DEFAULTS_BYTES;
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
    ApplyConfiguration,
    /// The expression returns JSON Patch operations.
    JsonPatch,
}

impl PolicyBody for Mutations {
    fn compile(compiler: &Compiler, spec: &Value) -> Self {
        let compile = |mutation: &Value| {
            let (patch_type, field, expected) = match mutation["patchType"].as_str() {
                Some("JSONPatch") => (PatchType::JsonPatch, "jsonPatch", JSON_PATCH_LIST_TYPE.clone()),
                _ => (PatchType::ApplyConfiguration, "applyConfiguration", APPLY_CONFIGURATION_TYPE.clone()),
            };
            let source = string_or_empty(&mutation[field]["expression"]);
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
        let result =
            result.map_err(|error| error.to_string())?.to_json(&mut budget).map_err(|error| error.to_string())?;
        match mutation.patch_type {
            PatchType::ApplyConfiguration => merge_configuration(schema, inputs.object, result)
                .map_err(|error| format!("error applying patch: {error}")),
            PatchType::JsonPatch => match apply_operations(inputs.object, result.as_array().map_or(&[], Vec::as_slice))
            {
                // A failed `test` operation means that the patch does not apply to this object.
                Err(patch_error) if patch_error.is_test => Ok(inputs.object.clone()),
                Err(patch_error) => Err(format!("JSON Patch: {}", patch_error.why)),
                Ok(patched) if patched.is_object() => Ok(with_type_meta(patched, inputs.object)),
                Ok(_) => Err("JSON Patch: the result is not an object".into()),
            },
        }
    }
}

/// Merges an apply configuration into an object.
fn merge_configuration(schema: &Schema, object: &Value, configuration: Value) -> Result<Value, String> {
    let configuration = with_type_meta(configuration, object);
    if let Some(unknown) = schema.unknown_fields(&configuration).first() {
        return Err(format!(
            "failed to convert patch object to typed object: .{unknown}: field not declared in schema"
        ));
    }
    // The keys of list items include their defaults.
    if [object, &configuration].into_iter().any(|value| schema.defaults_size(value, MAX_DEFAULTS_BYTES).is_none()) {
        return Err("the defaults of the object or the configuration are too large".into());
    }
    // Setting one field of an atomic value would silently remove its other fields.
    let atomic_paths = atomics(schema, &configuration);
    if !atomic_paths.is_empty() {
        let atomic_paths = atomic_paths.join(", ");
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {atomic_paths}"
        ));
    }
    merge(schema, object, &configuration).map_err(|error| format!("failed to merge patch: {error}"))
}

/// Copies `apiVersion` and `kind` from `source` to `object`.
fn with_type_meta(mut object: Value, source: &Value) -> Value {
    for field in ["apiVersion", "kind"] {
        object[field] = source[field].clone();
    }
    object
}
