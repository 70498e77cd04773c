//! Version `v1alpha1` of APIExport and APIBinding, and its conversion to the storage version `v1alpha2`.
//!
//! A claim in `v1alpha1` has no verbs or label selector. An annotation carries them, so that a client that reads and
//! writes `v1alpha1` does not widen a claim. The conversions also run on objects that have not been validated yet.

use super::rules::forbidden;
use super::{API_VERSION, APIBindingStatus, APIExportStatus, BindingReference, ClaimState};
use apimachinery::status::FieldError;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

const OLD_API_VERSION: &str = "apis.kcp.io/v1alpha1";
/// Holds the `v1alpha2` fields of the claims that are restricted, as a JSON object by `<group>/<resource>`.
const CLAIMS_ANNOTATION: &str = "apis.kcp.io/claim-restrictions";

/// A set of resources that other logical clusters can bind.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct APIExport {
    /// `apis.kcp.io/v1alpha1`.
    api_version: String,
    /// `APIExport`.
    kind: String,
    /// Standard object's metadata.
    metadata: ObjectMeta,
    /// Desired state.
    #[serde(default)]
    spec: ExportSpec,
    /// Observed state.
    #[serde(default)]
    status: APIExportStatus,
}

/// The resources of an export, and the access that its provider requests.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct ExportSpec {
    /// Names of APIResourceSchemas in the export's logical cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    latest_resource_schemas: Vec<String>,
    /// Requests for access to other resources of the consumers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    permission_claims: Vec<Claim>,
    /// Not supported. The identity is derived from the export's logical cluster and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    identity: Option<Value>,
    /// Not supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    maximal_permission_policy: Option<Value>,
}

/// A provider's request for access to a resource that it does not export.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Claim {
    /// API group of the resource. Empty for the core group.
    group: Option<String>,
    /// Plural name of the resource.
    resource: String,
    /// For a resource of another APIExport, that export's `status.identityHash`.
    identity_hash: Option<String>,
    /// Must be true. Use `v1alpha2` to restrict a claim.
    all: Option<bool>,
    /// Not supported. Use a label selector in `v1alpha2`.
    resource_selector: Option<Vec<std::collections::BTreeMap<String, String>>>,
}

/// Serves the resources of an APIExport in this logical cluster.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct APIBinding {
    /// `apis.kcp.io/v1alpha1`.
    api_version: String,
    /// `APIBinding`.
    kind: String,
    /// Standard object's metadata.
    metadata: ObjectMeta,
    /// Desired state.
    spec: BindingSpec,
    /// Observed state.
    #[serde(default)]
    status: APIBindingStatus,
}

/// The export to bind, and the consumer's decisions on its claims.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BindingSpec {
    /// The export. Immutable.
    reference: BindingReference,
    /// Decisions on the export's claims. A claim without a decision grants nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    permission_claims: Vec<Decision>,
}

/// A consumer's decision on a claim.
#[derive(Serialize, Deserialize, JsonSchema)]
struct Decision {
    #[serde(flatten)]
    claim: Claim,
    /// `Accepted` or `Rejected`.
    state: ClaimState,
}

pub(super) fn validate_claims(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    let claims = new["spec"]["permissionClaims"].as_array().into_iter().flatten().enumerate();
    let restricted = claims.filter(|(_, claim)| claim["all"] != true || !claim["resourceSelector"].is_null());
    let detail = "must have all: true and no resourceSelector; use apis.kcp.io/v1alpha2 to select objects by label";
    restricted.map(|(index, _)| forbidden(&format!("spec.permissionClaims[{index}]"), detail)).collect()
}

pub(super) fn export_to_storage(object: &mut Value) {
    claims_to_storage(object, &json!({"verbs": ["*"]}));
    convert_list(object, "latestResourceSchemas", "resources", |schema| {
        let mut parts = schema.as_str().unwrap_or_default().splitn(3, '.').skip(1);
        let (name, group) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        json!({"name": name, "group": group, "schema": schema})
    });
}

pub(super) fn export_from_storage(object: &mut Value) {
    claims_from_storage(object, &json!({"verbs": ["*"]}));
    convert_list(object, "resources", "latestResourceSchemas", |resource| resource["schema"].clone());
}

pub(super) fn binding_to_storage(object: &mut Value) {
    claims_to_storage(object, &json!({"verbs": ["*"], "selector": {"matchAll": true}}));
}

pub(super) fn binding_from_storage(object: &mut Value) {
    claims_from_storage(object, &json!({"verbs": ["*"], "selector": {"matchAll": true}}));
}

fn convert_list(object: &mut Value, from: &str, to: &str, convert: fn(&Value) -> Value) {
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut)
        && let Some(list) = spec.remove(from)
    {
        spec.insert(to.into(), list.as_array().map_or(list.clone(), |items| items.iter().map(convert).collect()));
    }
}

/// `unrestricted` holds the `v1alpha2` fields of a claim that the annotation does not mention.
fn claims_to_storage(object: &mut Value, unrestricted: &Value) {
    object["apiVersion"] = API_VERSION.into();
    let saved = take_annotation(object).and_then(|text| serde_json::from_str(text.as_str()?).ok());
    let saved: Map<String, Value> = saved.unwrap_or_default();
    for claim in claims_mut(object) {
        // Any other claim keeps its fields, so that validation can report them.
        if claim.get("all") == Some(&Value::Bool(true)) && !claim.contains_key("resourceSelector") {
            claim.remove("all");
            let fields = saved.get(&claim_key(claim)).unwrap_or(unrestricted);
            claim.extend(RESTRICTIONS.iter().filter_map(|&field| Some((field.into(), fields.get(field)?.clone()))));
        }
    }
}

fn claims_from_storage(object: &mut Value, unrestricted: &Value) {
    object["apiVersion"] = OLD_API_VERSION.into();
    let mut saved = Map::new();
    for claim in claims_mut(object).filter(|claim| claim.contains_key("verbs")) {
        let fields = Value::Object(RESTRICTIONS.iter().filter_map(|field| claim.remove_entry(*field)).collect());
        if fields != *unrestricted {
            saved.insert(claim_key(claim), fields);
        }
        claim.insert("all".into(), true.into());
    }
    take_annotation(object);
    if !saved.is_empty() {
        object["metadata"]["annotations"][CLAIMS_ANNOTATION] = Value::Object(saved).to_string().into();
    }
}

/// The fields of a claim that only `v1alpha2` has.
const RESTRICTIONS: [&str; 3] = ["verbs", "selector", "defaultSelector"];

fn claims_mut(object: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let claims = object.pointer_mut("/spec/permissionClaims").and_then(Value::as_array_mut);
    claims.into_iter().flatten().filter_map(Value::as_object_mut)
}

fn claim_key(claim: &Map<String, Value>) -> String {
    ["group", "resource"].map(|field| claim.get(field).and_then(Value::as_str).unwrap_or_default()).join("/")
}

fn take_annotation(object: &mut Value) -> Option<Value> {
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    let annotations = metadata.get_mut("annotations")?.as_object_mut()?;
    let value = annotations.remove(CLAIMS_ANNOTATION)?;
    if annotations.is_empty() {
        metadata.remove("annotations");
    }
    Some(value)
}
