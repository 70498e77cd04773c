//! Warns of expressions in a ValidatingAdmissionPolicy that read fields which the kinds it names do not have.

use crate::expressions::{Compiler, Purpose, Scope, type_of_kind};
use crate::registry::{Kind, LogicalClusterRecord, Registry};
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;

/// Kinds that a policy is checked for.
const MAX_KINDS: usize = 10;
/// Names that are looked up for that.
const MAX_PLACES: usize = 100;

/// Notes in the status of a policy what is strange about its expressions. That changes nothing of what it does.
///
/// # Errors
/// When the store fails.
pub(crate) async fn note_types(
    registry: &Registry,
    record: &LogicalClusterRecord,
    policy: &mut Value,
) -> Result<(), ApiError> {
    let kinds = named_kinds(registry, record, &policy["spec"]).await?;
    let params = param_kind(registry, record, &policy["spec"]).await?;
    let (spec, bytes) = (policy["spec"].clone(), policy["spec"].to_string().len());
    // Every expression is looked at for every kind.
    let bytes = bytes.saturating_mul(kinds.len());
    let look = move || warnings(&spec, &kinds, params.as_deref());
    let warnings = registry.workbench().work(&record.name, bytes, look).await?;
    let checked = if warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": warnings }) };
    policy["status"]["observedGeneration"] = policy["metadata"]["generation"].clone();
    policy["status"]["typeChecking"] = checked;
    Ok(())
}

/// The kinds that the rules of a policy name, in their order.
async fn named_kinds(
    registry: &Registry,
    record: &LogicalClusterRecord,
    spec: &Value,
) -> Result<Vec<Arc<Kind>>, ApiError> {
    let mut kinds: Vec<Arc<Kind>> = Vec::new();
    for (group, version, resource) in places(spec) {
        if kinds.len() == MAX_KINDS {
            break;
        }
        let found = registry.kind(record, group, version, resource).await?;
        kinds.extend(found.filter(|found| kinds.iter().all(|known| known.gvk != found.gvk)));
    }
    kinds.sort_by(|a, b| a.gvk.cmp(&b.gvk));
    Ok(kinds)
}

/// Group, version and resource of what the rules name. A wildcard names nothing.
fn places(spec: &Value) -> Vec<(&str, &str, &str)> {
    let mut places = Vec::new();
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
                places.extend(resources.iter().filter(named).map(|resource| (*group, *version, *resource)));
                if places.len() >= MAX_PLACES {
                    return places;
                }
            }
        }
    }
    places
}

async fn param_kind(
    registry: &Registry,
    record: &LogicalClusterRecord,
    spec: &Value,
) -> Result<Option<Arc<Kind>>, ApiError> {
    let kind = &spec["paramKind"];
    let (Some(api_version), Some(kind)) = (kind["apiVersion"].as_str(), kind["kind"].as_str()) else { return Ok(None) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    registry.kind_of(record, group, version, kind).await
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
            let told = compilers.iter().filter(|_| !source.is_empty()).filter_map(|(kind, compiler)| {
                let expression = compiler.compile(Purpose::Any, &source, &[]);
                let why = expression.mistake()?.trim_start_matches("compilation failed: ").to_owned();
                let gvk = &kind.gvk;
                Some(format!("{}/{}, Kind={}: {why}\n", gvk.group, gvk.version, gvk.kind))
            });
            let told: Vec<String> = told.collect();
            if !told.is_empty() {
                let field = format!("spec.validations[{index}].{field}");
                warnings.push(json!({"fieldRef": field, "warning": told.join("\n")}));
            }
        }
    }
    warnings
}
