//! Validates the kinds of `apis.kcp.io`. The API server makes the checks that need other objects.

use super::{
    APIBindingSpec, APIExportSpec, MAX_CLAIMS, MAX_RESOURCES, PermissionClaim, PermissionClaimSelector, VERBS,
};
use apimachinery::builtin::apiextensions;
use apimachinery::selector::LabelSelector;
use apimachinery::status::{FieldError, FieldErrorKind};
use apimachinery::validation::{dns1035_label, dns1123_label, dns1123_subdomain};
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Limits the work of matching an object against a claim.
const MAX_SELECTOR_BYTES: usize = 2048;
const MAX_PATH_BYTES: usize = 1024;

/// Returns the CustomResourceDefinition that an APIResourceSchema describes, without defaults or status.
pub fn to_crd(schema: &Value) -> Value {
    let mut spec = schema["spec"].clone();
    if let Some(fields) = spec.as_object_mut() {
        fields.remove("nameValidation");
    }
    let versions = spec.get_mut("versions").and_then(Value::as_array_mut).into_iter().flatten();
    for schema in versions.filter_map(|version| version.get_mut("schema")) {
        *schema = json!({"openAPIV3Schema": schema.take()});
    }
    let name = format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"]));
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}, "spec": spec})
}

/// Makes an error about the result of [`to_crd`] name the field of the APIResourceSchema.
pub fn schema_field(error: FieldError) -> FieldError {
    FieldError { field: error.field.replacen(".schema.openAPIV3Schema", ".schema", 1), ..error }
}

pub(super) fn validate_schema(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let spec = &new["spec"];
    if let Some(old) = old {
        let detail = "is immutable; create an APIResourceSchema with another name, and refer to it in the APIExport";
        return (old["spec"] != *spec).then(|| forbidden("spec", detail)).into_iter().collect();
    }
    let mut errors = crd_errors(new);
    let name = text(&new["metadata"]["name"]);
    let expected = format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"]));
    if name.split_once('.').is_none_or(|(_, rest)| rest != expected) {
        errors.push(invalid("metadata.name", name, format!("must be a prefix without dots, followed by .{expected}")));
    }
    if !matches!(text(&spec["nameValidation"]), "" | "DNS1123Subdomain") {
        errors.push(forbidden("spec.nameValidation", "only DNS1123Subdomain is supported"));
    }
    if !spec["conversion"]["webhook"]["clientConfig"]["service"].is_null() {
        errors.push(forbidden("spec.conversion.webhook.clientConfig.service", "is not supported; use url"));
    }
    if !spec["versions"].as_array().into_iter().flatten().any(|version| version["served"] == true) {
        errors.push(forbidden("spec.versions", "at least one version must be served"));
    }
    errors
}

/// Applies the rules of CustomResourceDefinitions to an APIResourceSchema.
fn crd_errors(schema: &Value) -> Vec<FieldError> {
    let is_crd = |kind: &&apimachinery::definition::ResourceDefinition| kind.names.plural == apiextensions::PLURAL;
    let kind = apimachinery::builtin::all().iter().find(is_crd).expect("CRDs are a built-in kind");
    let mut crd = to_crd(schema);
    if let Some(message) = kind.schema.decode_error(&crd, &kind.gvk.kind, &kind.gvk.version) {
        return vec![forbidden("spec", &message)];
    }
    crd["metadata"]["annotations"] = schema["metadata"]["annotations"].clone();
    kind.rules.default.into_iter().for_each(|set_defaults| set_defaults(&mut crd));
    kind.rules.validate.into_iter().flat_map(|validate| validate(&crd, None)).map(schema_field).collect()
}

pub(super) fn validate_export(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    // Schema validation reports a spec that cannot be decoded.
    let Ok(spec) = APIExportSpec::deserialize(&new["spec"]) else { return Vec::new() };
    let mut errors = Vec::new();
    if spec.resources.len() > MAX_RESOURCES {
        return vec![forbidden("spec.resources", &format!("must have at most {MAX_RESOURCES} items"))];
    }
    for (index, resource) in spec.resources.iter().enumerate() {
        let (path, expected) = (format!("spec.resources[{index}]"), format!("{}.{}", resource.name, resource.group));
        if !dns1123_subdomain(&resource.schema).is_empty()
            || resource.schema.split_once('.').is_none_or(|(_, rest)| rest != expected)
            || resource.name.contains('.')
        {
            let detail = format!("must name an APIResourceSchema, in the form <prefix>.{expected}");
            errors.push(invalid(&format!("{path}.schema"), &resource.schema, detail));
        }
        if spec.resources[..index].iter().any(|other| other.name == resource.name && other.group == resource.group) {
            errors.push(invalid(&path, &expected, "is exported twice".into()));
        }
        if resource.storage.as_ref().is_some_and(|storage| !storage["virtual"].is_null()) {
            errors.push(forbidden(&format!("{path}.storage.virtual"), "is not supported"));
        }
    }
    if spec.identity.is_some_and(|identity| !identity["secretRef"].is_null()) {
        let detail = "is not supported; remove it, because the identity is derived from the cluster and the name";
        errors.push(forbidden("spec.identity.secretRef", detail));
    }
    if spec.maximal_permission_policy.is_some() {
        errors.push(forbidden("spec.maximalPermissionPolicy", "is not supported"));
    }
    check_claims(&mut errors, &spec.permission_claims.iter().collect::<Vec<_>>());
    for (index, claim) in spec.permission_claims.iter().enumerate() {
        let path = format!("spec.permissionClaims[{index}]");
        if spec.resources.iter().any(|exported| exported.group == claim.group && exported.name == claim.resource) {
            errors.push(invalid(&path, &claim.resource, "is exported, so it needs no claim".into()));
        }
        let selector = claim.default_selector.as_ref();
        errors.extend(selector.and_then(|selector| selector_error(&format!("{path}.defaultSelector"), selector)));
    }
    errors
}

pub(super) fn validate_binding(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let Ok(spec) = APIBindingSpec::deserialize(&new["spec"]) else { return Vec::new() };
    let (export, mut errors) = (&spec.reference.export, Vec::new());
    let reasons = dns1123_subdomain(&export.name).into_iter();
    errors.extend(reasons.map(|reason| invalid("spec.reference.export.name", &export.name, reason)));
    let is_path = |path: &str| path.len() <= MAX_PATH_BYTES && path.split(':').all(|s| dns1123_label(s).is_empty());
    if !export.path.is_empty() && !is_path(&export.path) {
        let detail = "must be a path such as root:shop, or the name of a logical cluster";
        errors.push(invalid("spec.reference.export.path", &export.path, detail.into()));
    }
    let old = old.and_then(|old| APIBindingSpec::deserialize(&old["spec"]).ok());
    if old.is_some_and(|old| old.reference != spec.reference) {
        errors.push(forbidden("spec.reference", "is immutable; create another APIBinding"));
    }
    check_claims(&mut errors, &spec.permission_claims.iter().map(|claim| &claim.scoped.claim).collect::<Vec<_>>());
    for (index, claim) in spec.permission_claims.iter().enumerate() {
        errors.extend(selector_error(&format!("spec.permissionClaims[{index}].selector"), &claim.scoped.selector));
    }
    errors
}

fn check_claims(errors: &mut Vec<FieldError>, claims: &[&PermissionClaim]) {
    if claims.len() > MAX_CLAIMS {
        return errors.push(forbidden("spec.permissionClaims", &format!("must have at most {MAX_CLAIMS} items")));
    }
    for (index, claim) in claims.iter().enumerate() {
        let mut reject = |field: &str, value: &str, detail: String| {
            errors.push(invalid(&format!("spec.permissionClaims[{index}].{field}"), value, detail));
        };
        dns1035_label(&claim.resource).into_iter().for_each(|reason| reject("resource", &claim.resource, reason));
        if !claim.group.is_empty() {
            dns1123_subdomain(&claim.group).into_iter().for_each(|reason| reject("group", &claim.group, reason));
        }
        let is_verb = |verb: &String| verb == "*" || VERBS.contains(&verb.as_str());
        if claim.verbs.is_empty() || claim.verbs.len() > VERBS.len() || !claim.verbs.iter().all(is_verb) {
            reject("verbs", &claim.verbs.join(","), format!("must be *, or some of {}", VERBS.join(", ")));
        }
        let hash = &claim.identity_hash;
        if !hash.is_empty() && (hash.len() != 64 || !hash.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            reject("identityHash", hash, "must be the status.identityHash of an APIExport".into());
        }
        if claims[..index].iter().any(|other| other.group == claim.group && other.resource == claim.resource) {
            reject("resource", &claim.resource, "is claimed twice".into());
        }
    }
}

fn selector_error(path: &str, selector: &PermissionClaimSelector) -> Option<FieldError> {
    if selector.match_all != (selector.match_labels.is_empty() && selector.match_expressions.is_empty()) {
        return Some(forbidden(path, "must have either matchAll: true, or matchLabels or matchExpressions"));
    }
    let selector = json!(selector);
    if selector.to_string().len() > MAX_SELECTOR_BYTES {
        return Some(forbidden(path, &format!("must have at most {MAX_SELECTOR_BYTES} bytes")));
    }
    LabelSelector::from_object(&selector).err().map(|error| forbidden(path, &error.message))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn invalid(field: &str, value: &str, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.into(), value: Some(value.into()), detail }
}

pub(super) fn forbidden(field: &str, detail: &str) -> FieldError {
    FieldError { kind: FieldErrorKind::Forbidden, field: field.into(), value: None, detail: detail.into() }
}
