//! `apps/v1`: StatefulSets.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, default_text, each, existing, int, list, set, text};
use crate::builtin::groups::apps::{ALWAYS, default_rolling};
use crate::builtin::groups::core::template;
use crate::builtin::groups::core::volume_claim;
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::dns1123_label;
use serde_json::{Value, json};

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
    let Some(spec) = existing(object, "spec") else {
        return;
    };
    default_text(spec, "podManagementPolicy", "OrderedReady");
    if let Some(rolling) = default_rolling(spec, "updateStrategy") {
        default(rolling, "partition", 0);
    }
    default(spec, "persistentVolumeClaimRetentionPolicy", json!({}));
    if let Some(policy) = existing(spec, "persistentVolumeClaimRetentionPolicy") {
        default_text(policy, "whenDeleted", "Retain");
        default_text(policy, "whenScaled", "Retain");
    }
    default(spec, "replicas", 1);
    default(spec, "revisionHistoryLimit", 10);
    for claim in each(spec, "volumeClaimTemplates") {
        set(claim, "apiVersion", "v1");
        set(claim, "kind", "PersistentVolumeClaim");
        set(claim, "status", json!({"phase": "Pending"}));
        if let Some(spec) = existing(claim, "spec") {
            volume_claim::default_spec(spec);
        }
    }
    template::default(spec);
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"availableReplicas": 0, "replicas": 0}));
    }
    // Set after defaulting so that the client does not become this field's manager.
    if let Some(spec) = existing(new, "spec") {
        default(spec, "serviceName", "");
    }
}

/// Adds a volume for each claim template, replacing any of the same name, as the controller does for Pods.
fn with_claims(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let names: Vec<Value> =
        list(&spec, "volumeClaimTemplates").iter().map(|claim| claim["metadata"]["name"].clone()).collect();
    if let Some(pod) = existing(&mut spec, "template").and_then(|template| existing(template, "spec")) {
        let others = list(pod, "volumes").iter().filter(|volume| !names.contains(&volume["name"])).cloned();
        let claimed = |name: &Value| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let volumes: Vec<Value> = others.chain(names.iter().map(claimed)).collect();
        set(pod, "volumes", volumes);
    }
    spec
}

/// Validates immutable fields on create: the names used in Pod hostnames, and the claim templates.
fn validate_create(errors: &mut Errors, new: &Value) {
    const MAX_NAME: usize = 63;
    let (name, service) = (text(&new["metadata"], "name"), text(&new["spec"], "serviceName"));
    if name.len() > MAX_NAME {
        errors.invalid("metadata.name", name, format!("must be no more than {MAX_NAME} characters"));
    }
    for (field, name) in [("metadata.name", name), ("spec.serviceName", service)] {
        if name.contains('.') {
            errors.invalid(field, name, "must not contain dots");
        } else if field == "spec.serviceName" && !name.is_empty() {
            errors.each_invalid(field, name, dns1123_label(name));
        }
    }
    for (i, claim) in list(&new["spec"], "volumeClaimTemplates").iter().enumerate() {
        volume_claim::spec(errors, &claim["spec"], &format!("spec.volumeClaimTemplates[{i}].spec"));
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.non_negative("spec.replicas", int(spec, "replicas"));
    errors.non_negative("spec.minReadySeconds", int(spec, "minReadySeconds"));
    errors.non_negative("spec.ordinals.start", int(&spec["ordinals"], "start"));
    let policy = text(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        errors.invalid("spec.podManagementPolicy", policy, "must be 'OrderedReady' or 'Parallel'");
    }
    let strategy = &spec["updateStrategy"];
    match text(strategy, "type") {
        "OnDelete" if strategy["rollingUpdate"].is_object() => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid("spec.updateStrategy.rollingUpdate", strategy["rollingUpdate"].clone(), detail);
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            let partition = int(&strategy["rollingUpdate"], "partition");
            errors.non_negative("spec.updateStrategy.rollingUpdate.partition", partition);
        }
        _ => errors.invalid("spec.updateStrategy", strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
    for field in ["whenDeleted", "whenScaled"] {
        let policy = text(&spec["persistentVolumeClaimRetentionPolicy"], field);
        if !matches!(policy, "Retain" | "Delete") {
            let field = format!("spec.persistentVolumeClaimRetentionPolicy.{field}");
            errors.unsupported(&field, policy, &["Retain", "Delete"]);
        }
    }
    if old.is_none() {
        validate_create(&mut errors, new);
    }
    template::selector(&mut errors, spec, "statefulset");
    template::validate(&mut errors, &with_claims(spec), ALWAYS, "StatefulSet");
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
