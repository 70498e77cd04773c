//! Defaults and validation for Job.

pub(crate) mod indexes;
mod policies;

use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::value::{
    bool_field, ensure_object, int_field, is_empty, is_set, list_items_mut, object_field_mut, remove_field,
    set_default, set_default_str, set_field, str_field,
};
use crate::builtin::groups::apps::clear_status;
use crate::builtin::groups::core::template;
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::dns1123_subdomain;
use serde_json::{Value, json};

pub(crate) const JOB: Rules = Rules { default: Some(default_job), prepare: Some(prepare), validate: Some(validate) };

/// Label with the Job's uid, by which it selects its Pods.
pub(crate) const CONTROLLER_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// Label with the Job's name.
pub(crate) const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// The labels' older names.
const LEGACY_CONTROLLER_UID_LABEL: &str = "controller-uid";
const LEGACY_JOB_NAME_LABEL: &str = "job-name";

fn default_job(job: &mut Value) {
    let Some(spec) = object_field_mut(job, "spec") else {
        return;
    };
    if !is_set(spec, "completions") && !is_set(spec, "parallelism") {
        set_field(spec, "completions", 1);
    }
    set_default(spec, "parallelism", 1);
    let backoff_limit = if is_set(spec, "backoffLimitPerIndex") { i64::from(i32::MAX) } else { 6 };
    set_default(spec, "backoffLimit", backoff_limit);
    set_default_str(spec, "completionMode", "NonIndexed");
    set_default(spec, "suspend", false);
    set_default(spec, "manualSelector", false);
    let replacement_policy = if is_set(spec, "podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    set_default_str(spec, "podReplacementPolicy", replacement_policy);
    if let Some(policy) = object_field_mut(spec, "podFailurePolicy") {
        for rule in list_items_mut(policy, "rules") {
            for pattern in list_items_mut(rule, "onPodConditions") {
                set_default_str(pattern, "status", "True");
            }
        }
    }
    template::apply_defaults(spec);
}

/// A Job without labels inherits those of its template.
fn inherit_labels(job: &mut Value) {
    let labels = job["spec"]["template"]["metadata"]["labels"].clone();
    if labels.as_object().is_some_and(|labels| !labels.is_empty())
        && let Some(metadata) = object_field_mut(job, "metadata").filter(|metadata| is_empty(metadata, "labels"))
    {
        set_field(metadata, "labels", labels);
    }
}

/// Generates the selector and the labels by which a Job finds its Pods. The object must have its
/// final `metadata.name` and `metadata.uid`.
fn prepare(new: &mut Value, old: Option<&Value>) {
    clear_status(new, old);
    generate_selector(new, old);
    // Runs last so that the generated labels are inherited too.
    inherit_labels(new);
}

fn generate_selector(new: &mut Value, old: Option<&Value>) {
    let (uid, name) = (str_field(&new["metadata"], "uid").to_owned(), str_field(&new["metadata"], "name").to_owned());
    if old.is_some() || uid.is_empty() || bool_field(&new["spec"], "manualSelector") {
        return;
    }
    let Some(spec) = object_field_mut(new, "spec") else {
        return;
    };
    if let Some(template) = object_field_mut(spec, "template")
        && ensure_object(template, "metadata").is_some()
        && let Some(labels) = template.get_mut("metadata").and_then(|metadata| ensure_object(metadata, "labels"))
    {
        for (label, value) in [
            (LEGACY_JOB_NAME_LABEL, &name),
            (JOB_NAME_LABEL, &name),
            (LEGACY_CONTROLLER_UID_LABEL, &uid),
            (CONTROLLER_UID_LABEL, &uid),
        ] {
            labels.entry(label).or_insert_with(|| value.as_str().into());
        }
    }
    if !is_set(spec, "selector") {
        set_field(spec, "selector", json!({}));
    }
    if let Some(labels) = object_field_mut(spec, "selector").and_then(|selector| ensure_object(selector, "matchLabels"))
    {
        labels.entry(CONTROLLER_UID_LABEL).or_insert_with(|| uid.into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (has_manual_selector, uid) = (bool_field(spec, "manualSelector"), str_field(&new["metadata"], "uid"));
    if old.is_none() && !has_manual_selector {
        validate_generated_selector(&mut errors, new, uid);
    }
    template::validate_selector(&mut errors, spec, "job");
    validate_spec(&mut errors, spec);
    if let Some(old) = old {
        // The stored object may predate some defaults.
        let mut old = old.clone();
        default_job(&mut old);
        validate_update(&mut errors, spec, &old);
    }
    errors.finish()
}

/// Validates a Job spec or Job template spec, except for the selector.
pub(crate) fn validate_spec(errors: &mut Errors, spec: &Value) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        errors.check_non_negative(&format!("spec.{key}"), int_field(spec, key));
    }
    let (is_indexed, completions) = (str_field(spec, "completionMode") == "Indexed", int_field(spec, "completions"));
    if is_indexed && completions.is_none() {
        errors.required("spec.completions", "when completion mode is Indexed");
    }
    let max_failed = int_field(spec, "maxFailedIndexes");
    if max_failed.is_some() && !is_set(spec, "backoffLimitPerIndex") {
        errors.required("spec.backoffLimitPerIndex", "when maxFailedIndexes is specified");
    }
    for field in ["backoffLimitPerIndex", "maxFailedIndexes"].iter().filter(|field| !is_indexed && is_set(spec, field))
    {
        errors.invalid(&format!("spec.{field}"), spec[field].clone(), "requires indexed completion mode");
    }
    if let Some(max_failed) =
        max_failed.filter(|max_failed| is_indexed && completions.is_some_and(|total| *max_failed > total))
    {
        errors.invalid("spec.maxFailedIndexes", max_failed, "must be less than or equal to completions");
    }
    validate_managed_by(errors, spec);
    policies::validate(errors, spec);
    let replacement_policy = str_field(spec, "podReplacementPolicy");
    if is_set(spec, "podFailurePolicy") && !matches!(replacement_policy, "" | "Failed") {
        errors.unsupported("spec.podReplacementPolicy", replacement_policy, &["Failed"]);
    }
    template::validate(errors, spec, &["OnFailure", "Never"], "Job");
    if is_set(spec, "podFailurePolicy") && str_field(&spec["template"]["spec"], "restartPolicy") != "Never" {
        let policy = str_field(&spec["template"]["spec"], "restartPolicy");
        let detail = "only \"Never\" is supported when podFailurePolicy is specified";
        errors.invalid("spec.template.spec.restartPolicy", policy, detail);
    }
}

/// Validates `spec.managedBy`, a controller name such as `example.com/name`.
fn validate_managed_by(errors: &mut Errors, spec: &Value) {
    const FIELD: &str = "spec.managedBy";
    const MAX_LENGTH: usize = 63;
    let name = str_field(spec, "managedBy");
    if !is_set(spec, "managedBy") {
        return;
    }
    if name.is_empty() {
        errors.required(FIELD, "");
    } else if name.len() > MAX_LENGTH {
        errors.too_long(FIELD, MAX_LENGTH);
    } else {
        match name.split_once('/') {
            Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
                errors.add_messages(FIELD, domain, dns1123_subdomain(domain));
                if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)) {
                    let detail = r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')";
                    errors.invalid(FIELD, path, detail);
                }
            }
            _ => errors.invalid(FIELD, name, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
        }
    }
}

/// Without `manualSelector`, the selector and labels must be the generated ones.
fn validate_generated_selector(errors: &mut Errors, job: &Value, uid: &str) {
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    let name = str_field(&job["metadata"], "name");
    let path = "spec.template.metadata.labels";
    for (label, expected) in [
        (LEGACY_CONTROLLER_UID_LABEL, uid),
        (CONTROLLER_UID_LABEL, uid),
        (LEGACY_JOB_NAME_LABEL, name),
        (JOB_NAME_LABEL, name),
    ] {
        if str_field(labels, label) != expected {
            errors.invalid(&format!("{path}[{label}]"), str_field(labels, label), format!("must be '{expected}'"));
        }
    }
    let selector = &job["spec"]["selector"];
    let expected = json!({"matchLabels": {CONTROLLER_UID_LABEL: uid}});
    let legacy = json!({"matchLabels": {CONTROLLER_UID_LABEL: uid, LEGACY_CONTROLLER_UID_LABEL: uid}});
    if *selector != expected && *selector != legacy {
        errors.invalid("spec.selector", selector.clone(), "`selector` not auto-generated");
    }
}

fn validate_update(errors: &mut Errors, spec: &Value, old: &Value) {
    let old_spec = &old["spec"];
    // An indexed Job may be resized when parallelism follows completions.
    let is_elastic = str_field(old_spec, "completionMode") == "Indexed"
        && int_field(spec, "completions").is_some()
        && int_field(spec, "completions") == int_field(spec, "parallelism");
    if !is_elastic {
        errors.check_immutable("spec.completions", spec, old_spec, "completions");
    }
    for key in ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        errors.check_immutable(&format!("spec.{key}"), spec, old_spec, key);
    }
    let (new_template, old_template) = (&spec["template"], &old_spec["template"]);
    // Scheduling fields are mutable while a Job is suspended and has never started.
    let scheduling_mutable = bool_field(old_spec, "suspend") && !is_set(&old["status"], "startTime");
    if immutable_part(new_template, scheduling_mutable) != immutable_part(old_template, scheduling_mutable) {
        errors.invalid("spec.template", new_template.clone(), IMMUTABLE_MESSAGE);
    }
}

fn immutable_part(template: &Value, scheduling_mutable: bool) -> Value {
    let mut template = template.clone();
    if !scheduling_mutable {
        return template;
    }
    if let Some(metadata) = object_field_mut(&mut template, "metadata") {
        remove_field(metadata, "labels");
        remove_field(metadata, "annotations");
    }
    if let Some(spec) = object_field_mut(&mut template, "spec") {
        for key in ["nodeSelector", "tolerations", "schedulingGates", "affinity"] {
            remove_field(spec, key);
        }
    }
    template
}
