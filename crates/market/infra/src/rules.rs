//! The defaults and the validation that the API server applies to the objects.

use crate::compute_contract::ComputeContractSpec;
use crate::declaration::{Declaration, VmSettings, decode};
use crate::is_dns_label;
use crate::kinds::{Kind, SELF, UNSUPPORTED_FIELDS};
use crate::secrets::{self, ContractSecrets};
use crate::sync::{RESOLVE_ANNOTATION, Side};
use apimachinery::definition::Rules;
use apimachinery::status::{FieldError, FieldErrorKind};
use serde_json::Value;

const DEFAULT_TTL_SECONDS: u32 = 3600;

pub(crate) const INFRA: Rules = Rules { default: Some(set_defaults), prepare: None, validate: Some(validate) };
pub(crate) const COLLECTION: Rules = Rules { default: None, prepare: None, validate: Some(validate_collection) };

fn kind_of(object: &Value) -> Kind {
    object["kind"].as_str().and_then(Kind::named).unwrap_or(Kind::Infra)
}

fn set_defaults(object: &mut Value) {
    let contracts = object.pointer_mut("/spec/contracts").and_then(Value::as_array_mut);
    for contract in contracts.into_iter().flatten().filter_map(Value::as_object_mut) {
        contract.entry("state").or_insert("staged".into());
    }
    if let (Kind::EphemeralInfra, Some(Value::Object(spec))) = (kind_of(object), object.get_mut("spec")) {
        spec.entry("ttlSeconds").or_insert(DEFAULT_TTL_SECONDS.into());
        spec.entry("endWhen").or_insert("complete".into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if new["spec"].is_object() {
        let result = match kind_of(new) {
            Kind::ComputeContract => validate_compute_contract(&new["spec"]),
            kind => validate_infra(kind, &new["spec"]),
        };
        errors = result.err().unwrap_or_default();
        errors.iter_mut().for_each(|error| error.field.insert_str(0, "spec."));
    }
    if errors.is_empty() {
        errors.extend(validate_vm_settings(new, old));
    }
    for (field, advice) in UNSUPPORTED_FIELDS {
        let value = &new["spec"][field];
        if !value.is_null() && !value.as_array().is_some_and(Vec::is_empty) {
            let (field, detail) = (format!("spec.{field}"), format!("is not supported; {advice}"));
            errors.push(FieldError { kind: FieldErrorKind::Forbidden, field, value: None, detail });
        }
    }
    errors.extend(validate_cluster_ref(new, old));
    let name = &new["metadata"]["name"];
    if name == SELF && kind_of(new).has_record() {
        errors.push(invalid("metadata.name", name, "is reserved for the index record"));
    } else if !name.as_str().is_some_and(is_dns_label) {
        errors.push(invalid("metadata.name", name, "must be a DNS label of up to 63 characters"));
    }
    let side = &new["metadata"]["annotations"][RESOLVE_ANNOTATION];
    if side.as_str().is_some_and(|side| Side::parse(side).is_none()) {
        errors.push(invalid(&format!("metadata.annotations[{RESOLVE_ANNOTATION}]"), side, "must be object or record"));
    }
    if side == "record" && !new["spec"]["secrets"][0].is_null() {
        let detail = "must be object, because a record cannot change an object that has spec.secrets";
        errors.push(invalid(&format!("metadata.annotations[{RESOLVE_ANNOTATION}]"), side, detail));
    }
    if old.is_some_and(|old| old["status"]["endReason"].is_string() && old["spec"] != new["spec"]) {
        let detail = "cannot change after the object has ended; delete it and create a new one".into();
        errors.push(FieldError { kind: FieldErrorKind::Forbidden, field: "spec".into(), value: None, detail });
    }
    errors
}

fn validate_infra(kind: Kind, spec: &Value) -> Result<(), Vec<FieldError>> {
    #[derive(serde::Deserialize)]
    struct PrivateFields {
        secrets: Option<Vec<ContractSecrets>>,
    }
    let declaration = Declaration::parse(kind, spec)?;
    let errors = secrets::validate(&decode::<PrivateFields>(spec)?.secrets.unwrap_or_default(), &declaration);
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn validate_cluster_ref(new: &Value, old: Option<&Value>) -> Option<FieldError> {
    let reference = &new["spec"]["clusterRef"];
    let detail = if old.is_some_and(|old| old["spec"]["clusterRef"] != *reference) {
        "cannot change; delete the object and create a new one"
    } else if reference.is_null() {
        return None;
    } else if !reference["name"].as_str().is_some_and(is_dns_label) {
        "must have the name of a Cluster"
    } else if kind_of(new) != Kind::Infra {
        "needs an Infra, because the cluster decides when its nodes end"
    } else if !new["spec"]["contracts"][0].is_null() {
        "cannot be combined with spec.contracts; declare other VMs in another Infra"
    } else if new["metadata"]["annotations"][RESOLVE_ANNOTATION] == "record" {
        "makes the record follow the cluster; resolve a conflict with the value object"
    } else {
        return None;
    };
    Some(invalid("spec.clusterRef", reference, detail))
}

fn validate_compute_contract(spec: &Value) -> Result<(), Vec<FieldError>> {
    // Serde reports no path for an error inside a flattened struct.
    decode::<VmSettings>(spec)?;
    let spec: ComputeContractSpec = decode(spec)?;
    let mut errors = spec.declaration("unnamed").validate(Kind::ComputeContract);
    for error in &mut errors {
        error.field = error.field.trim_start_matches("contracts[0].").to_owned();
    }
    errors.extend(spec.secrets_ref.and_then(|reference| reference.validate("secretsRef")));
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// Refuses a ComputeContract that could only fail. An Infra stores such a contract, because it must mirror its record.
fn validate_vm_settings(new: &Value, old: Option<&Value>) -> Option<FieldError> {
    let is_unchanged = old.is_some_and(|old| old["spec"] == new["spec"]);
    if kind_of(new) != Kind::ComputeContract || is_unchanged {
        return None;
    }
    let detail = decode::<ComputeContractSpec>(&new["spec"]).ok()?.settings_error()?;
    Some(FieldError { kind: FieldErrorKind::Invalid, field: "spec".into(), value: None, detail })
}

fn validate_collection(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let name = &new["metadata"]["name"];
    (name != SELF).then(|| invalid("metadata.name", name, "must be self")).into_iter().collect()
}

fn invalid(field: &str, value: &Value, detail: &str) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.into(), value: Some(value.clone()), detail: detail.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object() -> Value {
        let metadata = json!({"name": "job", "annotations": {RESOLVE_ANNOTATION: "record"}});
        let mut object = json!({"kind": "EphemeralInfra", "metadata": metadata, "spec": {}});
        set_defaults(&mut object);
        object
    }

    #[test]
    fn errors_name_the_field() {
        assert_eq!(object()["spec"], json!({"ttlSeconds": 3600, "endWhen": "complete"}));
        assert_eq!(validate(&object(), None), []);
        for (pointer, value, field) in [
            ("/spec/ttlSeconds", json!(5), "spec.ttlSeconds"),
            ("/metadata/name", json!("self"), "metadata.name"),
            ("/metadata/name", json!("a.b"), "metadata.name"),
            ("/metadata/annotations", json!({RESOLVE_ANNOTATION: "mine"}), "metadata.annotations"),
        ] {
            let mut edited = object();
            *edited.pointer_mut(pointer).unwrap() = value;
            let errors = validate(&edited, None);
            assert!(matches!(&errors[..], [error] if error.field.starts_with(field)), "{errors:?}");
        }
    }

    #[test]
    fn another_implementations_object_has_the_same_record() {
        let record = |spec: Value| {
            let mut object = json!({"kind": "EphemeralInfra", "metadata": {"name": "job"}, "spec": spec});
            set_defaults(&mut object);
            assert_eq!(validate(&object, None), []);
            json!(Declaration::parse(Kind::EphemeralInfra, &object["spec"]).unwrap())
        };
        let theirs = json!([{"name": "a", "state": "Requested"}, {"name": "b", "state": "Released"}, {"name": "c"}]);
        let ours = [("a", "requested"), ("b", "released"), ("c", "staged")];
        let ours = ours.map(|(name, state)| json!({"name": name, "state": state}));
        assert_eq!(
            record(json!({"endWhen": "Deadline", "contracts": theirs, "secrets": []})),
            json!({"ttlSeconds": 3600, "endWhen": "deadline", "contracts": ours})
        );
        let mut object = object();
        object["spec"]["secrets"] = json!([{"contract": "a", "secretsRef": {"path": "a"}}]);
        let fields: Vec<_> = validate(&object, None).into_iter().map(|error| error.field).collect();
        let annotation = format!("metadata.annotations[{RESOLVE_ANNOTATION}]");
        assert_eq!(fields, ["spec.secrets[0].contract", "spec.secrets[0].secretsRef", &annotation]);
    }

    #[test]
    fn the_errors_of_a_compute_contract_name_its_own_fields() {
        for (spec, field) in [
            (json!({"ttlSeconds": 5}), "spec.ttlSeconds"),
            (json!({"bidderDids": ["alice.test"]}), "spec.bidderDids[0]"),
            (json!({"userData": "x".repeat(70_000)}), "spec.userData"),
            (json!({"secretsRef": {}}), "spec.secretsRef"),
        ] {
            let errors = validate(&json!({"kind": "ComputeContract", "metadata": {"name": "web"}, "spec": spec}), None);
            assert!(matches!(&errors[..], [error] if error.field == field), "{errors:?}");
        }
    }

    #[test]
    fn the_spec_of_an_ended_object_is_fixed() {
        let (mut old, mut new) = (object(), object());
        new["spec"]["ttlSeconds"] = json!(7200);
        assert_eq!(validate(&new, Some(&old)), []);
        old["status"] = json!({"endReason": "deadline"});
        assert_eq!(validate(&new, Some(&old))[0].kind, FieldErrorKind::Forbidden);
        assert_eq!(validate(&old, Some(&old)), []);
    }
}
