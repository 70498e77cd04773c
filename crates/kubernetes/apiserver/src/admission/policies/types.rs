//! Type-checks the expressions of a ValidatingAdmissionPolicy against the schemas of the kinds that it matches.

use crate::concurrency::executor::FairExecutor;
use crate::expressions::{Compiler, Declarations, Purpose, type_of};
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
    cluster_record: &LogicalClusterRecord,
    policy: &mut Value,
) -> Result<(), ApiError> {
    let kinds = named_kinds(reader, cluster_record, &policy["spec"]).await?;
    let params = param_kind(reader, cluster_record, &policy["spec"]).await?;
    let (spec, input_bytes) = (policy["spec"].clone(), policy["spec"].to_string().len());
    // Each expression is compiled once per kind.
    let input_bytes = input_bytes.saturating_mul(kinds.len());
    let check = move || type_warnings(&spec, &kinds, params.as_deref());
    let warnings = executor.run(&cluster_record.name, input_bytes, check).await?;
    let type_checking = if warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": warnings }) };
    policy["status"]["observedGeneration"] = policy["metadata"]["generation"].clone();
    policy["status"]["typeChecking"] = type_checking;
    Ok(())
}

/// The kinds that the policy's resource rules name, sorted by group, version and kind.
async fn named_kinds(
    reader: &Reader,
    cluster_record: &LogicalClusterRecord,
    spec: &Value,
) -> Result<Vec<Arc<Kind>>, ApiError> {
    let mut kinds: Vec<Arc<Kind>> = Vec::new();
    for (group, version, resource) in named_resources(spec) {
        if kinds.len() == MAX_KINDS {
            break;
        }
        let found = reader.kind(cluster_record, group, version, resource).await?;
        kinds.extend(found.filter(|found| kinds.iter().all(|existing| existing.gvk != found.gvk)));
    }
    kinds.sort_by(|a, b| a.gvk.cmp(&b.gvk));
    Ok(kinds)
}

/// The group, version and resource triples in the resource rules. Wildcards are skipped.
fn named_resources(spec: &Value) -> Vec<(&str, &str, &str)> {
    let mut named_resources = Vec::new();
    for rule in spec["matchConstraints"]["resourceRules"].as_array().into_iter().flatten() {
        let string_list = |field: &str| -> Vec<&str> {
            rule[field].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
        };
        let (groups, versions, resources) =
            (string_list("apiGroups"), string_list("apiVersions"), string_list("resources"));
        if groups.contains(&"*") || versions.contains(&"*") {
            continue;
        }
        let is_concrete = |resource: &&&str| !resource.contains(['*', '/']);
        for group in &groups {
            for version in &versions {
                named_resources
                    .extend(resources.iter().filter(is_concrete).map(|resource| (*group, *version, *resource)));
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
    cluster_record: &LogicalClusterRecord,
    spec: &Value,
) -> Result<Option<Arc<Kind>>, ApiError> {
    let kind = &spec["paramKind"];
    let (Some(api_version), Some(kind)) = (kind["apiVersion"].as_str(), kind["kind"].as_str()) else { return Ok(None) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    reader.find_kind(cluster_record, group, version, kind).await
}

fn type_warnings(spec: &Value, kinds: &[Arc<Kind>], params: Option<&Kind>) -> Vec<Value> {
    let spec_items = |field: &str| spec[field].as_array().into_iter().flatten();
    let string_field = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
    let compilers: Vec<(&Kind, Compiler)> = kinds
        .iter()
        .map(|kind| {
            let params = params.map(type_of_kind);
            let mut compiler = Compiler::new(&Declarations { object: type_of_kind(kind), params, authorizer: true });
            for variable in spec_items("variables") {
                compiler.define(&string_field(variable, "name"), &string_field(variable, "expression"));
            }
            (&**kind, compiler)
        })
        .collect();
    let mut warnings = Vec::new();
    for (index, validation) in spec_items("validations").enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = string_field(validation, field);
            let messages = compilers.iter().filter(|_| !source.is_empty()).filter_map(|(kind, compiler)| {
                let expression = compiler.compile(Purpose::General, &source, &[]);
                let message = expression.compile_error()?.trim_start_matches("compilation failed: ").to_owned();
                let gvk = &kind.gvk;
                Some(format!("{}/{}, Kind={}: {message}\n", gvk.group, gvk.version, gvk.kind))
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
