//! `apps/v1`: Deployment, ReplicaSet, DaemonSet, StatefulSet and ControllerRevision.

pub(crate) mod printers;
mod stateful_set;

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    ensure_object, int_field, is_set, object_field_mut, set_default, set_default_str, set_field, str_field,
};
use crate::builtin::groups::core::template::{self, IntOrPercent, validate_int_or_percent};
use crate::builtin::kind::Kind;
use crate::definition::Rules;
use crate::definition::Scope::Namespaced;
use crate::status::FieldError;
use serde_json::{Value, json};

const DEPLOYMENT: Rules =
    Rules { default: Some(default_deployment), prepare: Some(clear_status), validate: Some(validate_deployment) };
const REPLICA_SET: Rules = Rules {
    default: Some(default_replica_set),
    prepare: Some(prepare_replica_set),
    validate: Some(validate_replica_set),
};
const DAEMON_SET: Rules =
    Rules { default: Some(default_daemon_set), prepare: Some(prepare_daemon_set), validate: Some(validate_daemon_set) };
const CONTROLLER_REVISION: Rules = Rules { default: None, prepare: None, validate: Some(validate_controller_revision) };

/// The only restart policy allowed in long-running workloads.
pub(crate) const RESTART_ALWAYS_ONLY: &[&str] = &["Always"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("apps", "apps.v1", name, plural, Namespaced);
    vec![
        kind("Deployment", "deployments")
            .short_name("deploy")
            .in_all_category()
            .status_subresource()
            .scale_subresource()
            .columns(printers::deployment_columns())
            .rules(DEPLOYMENT),
        kind("ReplicaSet", "replicasets")
            .short_name("rs")
            .in_all_category()
            .status_subresource()
            .scale_subresource()
            .selectable_fields(&["status.replicas"])
            .columns(printers::replica_set_columns())
            .rules(REPLICA_SET),
        kind("DaemonSet", "daemonsets")
            .short_name("ds")
            .in_all_category()
            .status_subresource()
            .columns(printers::daemon_set_columns())
            .rules(DAEMON_SET),
        kind("StatefulSet", "statefulsets")
            .short_name("sts")
            .in_all_category()
            .status_subresource()
            .scale_subresource()
            .columns(printers::stateful_set_columns())
            .rules(stateful_set::STATEFUL_SET),
        kind("ControllerRevision", "controllerrevisions")
            .columns(printers::controller_revision_columns())
            .rules(CONTROLLER_REVISION),
    ]
}

/// Clears the status on create; only the controller sets it.
pub(crate) fn clear_status(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

/// `status.replicas` is serialized even when zero.
fn prepare_replica_set(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"replicas": 0}));
    }
}

fn prepare_daemon_set(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        let status = json!({
            "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
        });
        set_field(new, "status", status);
    }
    // The template generation starts at 1 or at the client's value, and increments when the template changes.
    let generation_annotation = "deprecated.daemonset.template.generation";
    let generation_of = |set: &Value| {
        str_field(&set["metadata"]["annotations"], generation_annotation).parse::<i64>().unwrap_or(1).max(1)
    };
    let generation = match old {
        Some(old) => generation_of(old).saturating_add(i64::from(old["spec"]["template"] != new["spec"]["template"])),
        None => generation_of(new),
    };
    if let Some(annotations) =
        object_field_mut(new, "metadata").and_then(|metadata| ensure_object(metadata, "annotations"))
    {
        annotations.insert(generation_annotation.to_owned(), generation.to_string().into());
    }
}

fn default_deployment(deployment: &mut Value) {
    let Some(spec) = object_field_mut(deployment, "spec") else {
        return;
    };
    set_default(spec, "replicas", 1);
    set_default(spec, "revisionHistoryLimit", 10);
    set_default(spec, "progressDeadlineSeconds", 600);
    if let Some(rolling_update) = default_update_strategy(spec, "strategy") {
        set_default(rolling_update, "maxUnavailable", "25%");
        set_default(rolling_update, "maxSurge", "25%");
    }
    template::apply_defaults(spec);
}

/// Defaults the update strategy in `field`. Returns its `rollingUpdate` parameters if the type is `RollingUpdate`.
pub(crate) fn default_update_strategy<'a>(spec: &'a mut Value, field: &str) -> Option<&'a mut Value> {
    set_default(spec, field, json!({}));
    let strategy = object_field_mut(spec, field)?;
    set_default_str(strategy, "type", "RollingUpdate");
    if str_field(strategy, "type") != "RollingUpdate" {
        return None;
    }
    set_default(strategy, "rollingUpdate", json!({}));
    object_field_mut(strategy, "rollingUpdate")
}

fn default_replica_set(replica_set: &mut Value) {
    if let Some(spec) = object_field_mut(replica_set, "spec") {
        set_default(spec, "replicas", 1);
        template::apply_defaults(spec);
    }
}

fn default_daemon_set(daemon_set: &mut Value) {
    let Some(spec) = object_field_mut(daemon_set, "spec") else {
        return;
    };
    set_default(spec, "revisionHistoryLimit", 10);
    if let Some(rolling_update) = default_update_strategy(spec, "updateStrategy") {
        set_default(rolling_update, "maxUnavailable", 1);
        set_default(rolling_update, "maxSurge", 0);
    }
    template::apply_defaults(spec);
}

fn validate_deployment(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.check_non_negative("spec.replicas", int_field(spec, "replicas"));
    template::validate_selector(&mut errors, spec, "deployment");
    template::validate(&mut errors, spec, RESTART_ALWAYS_ONLY, "Deployment");
    let strategy = &spec["strategy"];
    match str_field(strategy, "type") {
        "Recreate" if is_set(strategy, "rollingUpdate") => {
            let detail = "may not be specified when strategy `type` is 'Recreate'";
            errors.forbidden("spec.strategy.rollingUpdate", detail);
        }
        "RollingUpdate" => {
            validate_rolling_update(&mut errors, &strategy["rollingUpdate"], "spec.strategy.rollingUpdate")
        }
        _ => {}
    }
    let min_ready_seconds = int_field(spec, "minReadySeconds").unwrap_or(0);
    errors.check_non_negative("spec.minReadySeconds", Some(min_ready_seconds));
    errors.check_non_negative("spec.revisionHistoryLimit", int_field(spec, "revisionHistoryLimit"));
    if let Some(deadline) = int_field(spec, "progressDeadlineSeconds") {
        errors.check_non_negative("spec.progressDeadlineSeconds", Some(deadline));
        if deadline <= min_ready_seconds {
            errors.invalid("spec.progressDeadlineSeconds", deadline, "must be greater than minReadySeconds");
        }
    }
    if let Some(old) = old {
        template::validate_selector_unchanged(&mut errors, spec, &old["spec"]);
    }
    errors.finish()
}

fn validate_rolling_update(errors: &mut Errors, rolling_update: &Value, path: &str) {
    let field = format!("{path}.maxUnavailable");
    let unavailable = validate_int_or_percent(errors, &rolling_update["maxUnavailable"], &field);
    let surge = validate_int_or_percent(errors, &rolling_update["maxSurge"], &format!("{path}.maxSurge"));
    let is_zero =
        |amount: &Option<IntOrPercent>| matches!(amount, Some(IntOrPercent::Number(0) | IntOrPercent::Percent(0)));
    if is_zero(&unavailable) && is_zero(&surge) {
        let detail = "may not be 0 when `maxSurge` is 0";
        errors.invalid(&field, rolling_update["maxUnavailable"].clone(), detail);
    }
    if let Some(IntOrPercent::Percent(percent)) = unavailable
        && percent > 100
    {
        errors.invalid(&field, rolling_update["maxUnavailable"].clone(), "must not be greater than 100%");
    }
}

fn validate_replica_set(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    errors.check_non_negative("spec.replicas", int_field(spec, "replicas"));
    errors.check_non_negative("spec.minReadySeconds", int_field(spec, "minReadySeconds"));
    template::validate_selector(&mut errors, spec, "replicaset");
    template::validate(&mut errors, spec, RESTART_ALWAYS_ONLY, "ReplicaSet");
    if let Some(old) = old {
        template::validate_selector_unchanged(&mut errors, spec, &old["spec"]);
    }
    errors.finish()
}

fn validate_daemon_set(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    template::validate_selector(&mut errors, spec, "daemonset");
    template::validate(&mut errors, spec, RESTART_ALWAYS_ONLY, "DaemonSet");
    errors.check_non_negative("spec.minReadySeconds", int_field(spec, "minReadySeconds"));
    errors.check_non_negative("spec.revisionHistoryLimit", int_field(spec, "revisionHistoryLimit"));
    let strategy = &spec["updateStrategy"];
    if str_field(strategy, "type") == "RollingUpdate" {
        let rolling_update = &strategy["rollingUpdate"];
        let path = "spec.updateStrategy.rollingUpdate";
        let unavailable =
            validate_int_or_percent(&mut errors, &rolling_update["maxUnavailable"], &format!("{path}.maxUnavailable"));
        let surge = validate_int_or_percent(&mut errors, &rolling_update["maxSurge"], &format!("{path}.maxSurge"));
        let is_positive = |amount: &Option<IntOrPercent>| {
            matches!(amount, Some(IntOrPercent::Number(1..) | IntOrPercent::Percent(1..)))
        };
        match (is_positive(&unavailable), is_positive(&surge)) {
            (true, true) => {
                let detail = "may not be set when maxUnavailable is non-zero";
                errors.invalid(&format!("{path}.maxSurge"), rolling_update["maxSurge"].clone(), detail);
            }
            (false, false) => {
                errors.required(&format!("{path}.maxUnavailable"), "cannot be 0 when maxSurge is 0");
            }
            _ => {}
        }
    }
    if let Some(old) = old {
        template::validate_selector_unchanged(&mut errors, spec, &old["spec"]);
    }
    errors.finish()
}

/// `data` is required and immutable.
fn validate_controller_revision(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.check_non_negative("revision", int_field(new, "revision"));
    match old {
        None if !is_set(new, "data") => errors.required("data", "data is mandatory"),
        Some(old) => errors.check_immutable("data", new, old, "data"),
        None => {}
    }
    errors.finish()
}
