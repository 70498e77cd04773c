//! `apps/v1`: StatefulSets.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, list_field, list_items_mut, object_field_mut, set_default, set_default_str, set_field, str_field,
};
use crate::builtin::groups::apps::{RESTART_ALWAYS_ONLY, default_update_strategy};
use crate::builtin::groups::core::template;
use crate::builtin::groups::core::volume_claim;
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::dns1123_label;
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const STATEFUL_SET: Rules =
    Rules { default: Some(default_stateful_set), prepare: Some(prepare), validate: Some(validate) };

/// Spec fields that can be updated.
const MUTABLE_FIELDS: [&str; 7] = [
    "minReadySeconds",
    "ordinals",
    "persistentVolumeClaimRetentionPolicy",
    "replicas",
    "revisionHistoryLimit",
    "template",
    "updateStrategy",
];

fn default_stateful_set(object: &mut Value) {
    let Some(spec) = object_field_mut(object, "spec") else {
        return;
    };
    set_default_str(spec, "podManagementPolicy", "OrderedReady");
    if let Some(rolling_update) = default_update_strategy(spec, "updateStrategy") {
        set_default(rolling_update, "partition", 0);
    }
    set_default(spec, "persistentVolumeClaimRetentionPolicy", json!({}));
    if let Some(policy) = object_field_mut(spec, "persistentVolumeClaimRetentionPolicy") {
        set_default_str(policy, "whenDeleted", "Retain");
        set_default_str(policy, "whenScaled", "Retain");
    }
    set_default(spec, "replicas", 1);
    set_default(spec, "revisionHistoryLimit", 10);
    for claim in list_items_mut(spec, "volumeClaimTemplates") {
        set_field(claim, "apiVersion", "v1");
        set_field(claim, "kind", "PersistentVolumeClaim");
        set_field(claim, "status", json!({"phase": "Pending"}));
        if let Some(spec) = object_field_mut(claim, "spec") {
            volume_claim::default_spec(spec);
        }
    }
    template::apply_defaults(spec);
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"availableReplicas": 0, "replicas": 0}));
    }
    // Set after defaulting so that the client does not become this field's manager.
    if let Some(spec) = object_field_mut(new, "spec") {
        set_default(spec, "serviceName", "");
    }
}

/// Adds a volume for each claim template, replacing any of the same name, as the controller does for Pods.
fn with_claim_volumes(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let claim_names: Vec<Value> =
        list_field(&spec, "volumeClaimTemplates").iter().map(|claim| claim["metadata"]["name"].clone()).collect();
    if let Some(pod_spec) =
        object_field_mut(&mut spec, "template").and_then(|template| object_field_mut(template, "spec"))
    {
        let claimed: HashSet<&Value> = claim_names.iter().collect();
        let other_volumes =
            list_field(pod_spec, "volumes").iter().filter(|volume| !claimed.contains(&volume["name"])).cloned();
        let claim_volume = |name: &Value| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let volumes: Vec<Value> = other_volumes.chain(claim_names.iter().map(claim_volume)).collect();
        set_field(pod_spec, "volumes", volumes);
    }
    spec
}

/// Validates immutable fields on create: the names used in Pod hostnames, and the claim templates.
fn validate_create(errors: &mut Errors, new: &Value) {
    const MAX_NAME_LENGTH: usize = 63;
    let (name, service_name) = (str_field(&new["metadata"], "name"), str_field(&new["spec"], "serviceName"));
    if name.len() > MAX_NAME_LENGTH {
        errors.invalid("metadata.name", name, format!("must be no more than {MAX_NAME_LENGTH} characters"));
    }
    for (field, name) in [("metadata.name", name), ("spec.serviceName", service_name)] {
        if name.contains('.') {
            errors.invalid(field, name, "must not contain dots");
        } else if field == "spec.serviceName" && !name.is_empty() {
            errors.add_messages(field, name, dns1123_label(name));
        }
    }
    for (i, claim) in list_field(&new["spec"], "volumeClaimTemplates").iter().enumerate() {
        volume_claim::validate_spec(errors, &claim["spec"], &format!("spec.volumeClaimTemplates[{i}].spec"));
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.check_non_negative("spec.replicas", int_field(spec, "replicas"));
    errors.check_non_negative("spec.minReadySeconds", int_field(spec, "minReadySeconds"));
    errors.check_non_negative("spec.ordinals.start", int_field(&spec["ordinals"], "start"));
    let policy = str_field(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        errors.invalid("spec.podManagementPolicy", policy, "must be 'OrderedReady' or 'Parallel'");
    }
    let strategy = &spec["updateStrategy"];
    match str_field(strategy, "type") {
        "OnDelete" if strategy["rollingUpdate"].is_object() => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid("spec.updateStrategy.rollingUpdate", strategy["rollingUpdate"].clone(), detail);
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            let partition = int_field(&strategy["rollingUpdate"], "partition");
            errors.check_non_negative("spec.updateStrategy.rollingUpdate.partition", partition);
        }
        _ => errors.invalid("spec.updateStrategy", strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
    for field in ["whenDeleted", "whenScaled"] {
        let policy = str_field(&spec["persistentVolumeClaimRetentionPolicy"], field);
        if !matches!(policy, "Retain" | "Delete") {
            let field = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            errors.unsupported(&field, policy, &["Retain", "Delete"]);
        }
    }
    if old.is_none() {
        validate_create(&mut errors, new);
    }
    template::validate_selector(&mut errors, spec, "statefulset");
    template::validate(&mut errors, &with_claim_volumes(spec), RESTART_ALWAYS_ONLY, "StatefulSet");
    if let Some(old) = old {
        let immutable_part = |spec: &Value| {
            let mut spec = spec.clone();
            if let Some(fields) = spec.as_object_mut() {
                // Treat an empty string as absent; older objects may lack the field.
                fields.retain(|field, value| !MUTABLE_FIELDS.contains(&field.as_str()) && *value != "");
            }
            spec
        };
        if immutable_part(spec) != immutable_part(&old["spec"]) {
            errors.forbidden(
                "spec",
                "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
                 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                 'minReadySeconds' are forbidden",
            );
        }
    }
    errors.finish()
}
