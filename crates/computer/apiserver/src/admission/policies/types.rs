//! Type-checks the expressions of a ValidatingAdmissionPolicy against the schemas of the kinds that it matches.

use crate::concurrency::executor::FairExecutor;
use crate::expressions::{Compiler, Purpose, Scope, type_of};
use crate::storage::{Kind, LogicalClusterRecord, Reader};
use apimachinery::status::ApiError;
use cel::Type;
use serde_json::{Value, json};
use std::sync::Arc;

/// Maximum number of kinds that a policy is checked against.
const MAX_KINDS: usize = 10;
/// Maximum number of resources that are looked up to find those kinds.
const MAX_RESOURCES: usize = 100;

/// Writes the warnings to `status.typeChecking`. They do not affect how the policy is evaluated.
pub(crate) async fn type_check_policy(
    reader: &Reader,
    executor: &FairExecutor,
    record: &LogicalClusterRecord,
    policy: &mut Value,
) -> Result<(), ApiError> {
    let kinds = named_kinds(reader, record, &policy["spec"]).await?;
    let params = param_kind(reader, record, &policy["spec"]).await?;
    let (spec, bytes) = (policy["spec"].clone(), policy["spec"].to_string().len());
    // Each expression is compiled once per kind.
    let bytes = bytes.saturating_mul(kinds.len());
    let check = move || warnings(&spec, &kinds, params.as_deref());
    let warnings = executor.run(&record.name, bytes, check).await?;
    let checked = if warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": warnings }) };
    policy["status"]["observedGeneration"] = policy["metadata"]["generation"].clone();
    policy["status"]["typeChecking"] = checked;
    Ok(())
}

/// The kinds that the policy's resource rules name, sorted by group, version and kind.
async fn named_kinds(reader: &Reader, record: &LogicalClusterRecord, spec: &Value) -> Result<Vec<Arc<Kind>>, ApiError> {
    let mut kinds: Vec<Arc<Kind>> = Vec::new();
    for (group, version, resource) in named_resources(spec) {
        if kinds.len() == MAX_KINDS {
            break;
        }
        let found = reader.kind(record, group, version, resource).await?;
        kinds.extend(found.filter(|found| kinds.iter().all(|known| known.gvk != found.gvk)));
    }
    kinds.sort_by(|a, b| a.gvk.cmp(&b.gvk));
    Ok(kinds)
}

/// The group, version and resource triples in the resource rules. Wildcards are skipped.
fn named_resources(spec: &Value) -> Vec<(&str, &str, &str)> {
    let mut named_resources = Vec::new();
    for rule in spec["matchConstraints"]["resourceRules"].as_array().into_iter().flatten() {
        let texts = |field: &str| -> Vec<&str> {
            rule[field].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
        };
        let (groups, versions, resources) = (texts("apiGroups"), texts("apiVersions"), texts("resources"));
        if groups.contains(&"*") || versions.contains(&"*") {
            continue;
        }
        let named = |resource: &&&str| !resource.contains(['*', '/']);
        for group in &groups {
            for version in &versions {
                named_resources.extend(resources.iter().filter(named).map(|resource| (*group, *version, *resource)));
                if named_resources.len() >= MAX_RESOURCES {
                    return named_resources;
                }
            }
        }
    }
    named_resources
}

async fn param_kind(
    reader: &Reader,
    record: &LogicalClusterRecord,
    spec: &Value,
) -> Result<Option<Arc<Kind>>, ApiError> {
    let kind = &spec["paramKind"];
    let (Some(api_version), Some(kind)) = (kind["apiVersion"].as_str(), kind["kind"].as_str()) else { return Ok(None) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    reader.find_kind(record, group, version, kind).await
}

fn warnings(spec: &Value, kinds: &[Arc<Kind>], params: Option<&Kind>) -> Vec<Value> {
    let each = |field: &str| spec[field].as_array().into_iter().flatten();
    let text = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let compilers: Vec<(&Kind, Compiler)> = kinds
        .iter()
        .map(|kind| {
            let params = params.map(type_of_kind);
            let mut compiler = Compiler::new(&Scope { object: type_of_kind(kind), params, authorizer: true });
            for variable in each("variables") {
                compiler.define(&text(variable, "name"), &text(variable, "expression"));
            }
            (&**kind, compiler)
        })
        .collect();
    let mut warnings = Vec::new();
    for (index, validation) in each("validations").enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(validation, field);
            let messages = compilers.iter().filter(|_| !source.is_empty()).filter_map(|(kind, compiler)| {
                let expression = compiler.compile(Purpose::Any, &source, &[]);
                let why = expression.compile_error()?.trim_start_matches("compilation failed: ").to_owned();
                let gvk = &kind.gvk;
                Some(format!("{}/{}, Kind={}: {why}\n", gvk.group, gvk.version, gvk.kind))
            });
            let messages: Vec<String> = messages.collect();
            if !messages.is_empty() {
                let field = format!("spec.validations[{index}].{field}");
                warnings.push(json!({"fieldRef": field, "warning": messages.join("\n")}));
            }
        }
    }
    warnings
}

/// The CEL type of a kind's objects, including all metadata.
fn type_of_kind(kind: &Kind) -> Type {
    type_of(kind.managed_schema())
}
