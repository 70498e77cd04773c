//! Defaults and validation for Job.

mod policies;

use crate::builtin::common::errors::{Errors, IMMUTABLE};
use crate::builtin::common::value::{
    default, default_text, each, existing, flag, int, is_empty, is_set, object, remove, set, text,
};
use crate::builtin::groups::apps::clear_status;
use crate::builtin::groups::core::template;
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::dns1123_subdomain;
use serde_json::{Value, json};

pub(crate) const JOB: Rules = Rules { default: Some(default_job), prepare: Some(prepare), validate: Some(validate) };

/// Label with the Job's uid, by which it selects its Pods.
pub const CONTROLLER_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// Label with the Job's name.
pub const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// The labels' older names.
const LEGACY_CONTROLLER_UID_LABEL: &str = "controller-uid";
const LEGACY_JOB_NAME_LABEL: &str = "job-name";

fn default_job(job: &mut Value) {
    let Some(spec) = existing(job, "spec") else {
        return;
    };
    if !is_set(spec, "completions") && !is_set(spec, "parallelism") {
        set(spec, "completions", 1);
    }
    default(spec, "parallelism", 1);
    let limit = if is_set(spec, "backoffLimitPerIndex") { i64::from(i32::MAX) } else { 6 };
    default(spec, "backoffLimit", limit);
    default_text(spec, "completionMode", "NonIndexed");
    default(spec, "suspend", false);
    default(spec, "manualSelector", false);
    let replacement = if is_set(spec, "podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    default_text(spec, "podReplacementPolicy", replacement);
    if let Some(policy) = existing(spec, "podFailurePolicy") {
        for rule in each(policy, "rules") {
            for pattern in each(rule, "onPodConditions") {
                default_text(pattern, "status", "True");
            }
        }
    }
    template::default(spec);
}

/// A Job without labels inherits those of its template.
fn inherit_labels(job: &mut Value) {
    let labels = job["spec"]["template"]["metadata"]["labels"].clone();
    if labels.as_object().is_some_and(|labels| !labels.is_empty())
        && let Some(metadata) = existing(job, "metadata").filter(|metadata| is_empty(metadata, "labels"))
    {
        set(metadata, "labels", labels);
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
    let (uid, name) = (text(&new["metadata"], "uid").to_owned(), text(&new["metadata"], "name").to_owned());
    if old.is_some() || uid.is_empty() || flag(&new["spec"], "manualSelector") {
        return;
    }
    let Some(spec) = existing(new, "spec") else {
        return;
    };
    if let Some(template) = existing(spec, "template")
        && object(template, "metadata").is_some()
        && let Some(labels) = template.get_mut("metadata").and_then(|metadata| object(metadata, "labels"))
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
        set(spec, "selector", json!({}));
    }
    if let Some(labels) = existing(spec, "selector").and_then(|selector| object(selector, "matchLabels")) {
        labels.entry(CONTROLLER_UID_LABEL).or_insert_with(|| uid.into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (manual, uid) = (flag(spec, "manualSelector"), text(&new["metadata"], "uid"));
    if old.is_none() && !manual {
        validate_generated_selector(&mut errors, new, uid);
    }
    template::selector(&mut errors, spec, "job");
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
        errors.non_negative(&format!("spec.{key}"), int(spec, key));
    }
    let (indexed, completions) = (text(spec, "completionMode") == "Indexed", int(spec, "completions"));
    if indexed && completions.is_none() {
        errors.required("spec.completions", "when completion mode is Indexed");
    }
    let failed = int(spec, "maxFailedIndexes");
    if failed.is_some() && !is_set(spec, "backoffLimitPerIndex") {
        errors.required("spec.backoffLimitPerIndex", "when maxFailedIndexes is specified");
    }
    for field in ["backoffLimitPerIndex", "maxFailedIndexes"].iter().filter(|field| !indexed && is_set(spec, field)) {
        errors.invalid(&format!("spec.{field}"), spec[field].clone(), "requires indexed completion mode");
    }
    if let Some(failed) = failed.filter(|failed| indexed && completions.is_some_and(|all| *failed > all)) {
        errors.invalid("spec.maxFailedIndexes", failed, "must be less than or equal to completions");
    }
    managed_by(errors, spec);
    policies::validate(errors, spec);
    let replacement = text(spec, "podReplacementPolicy");
    if is_set(spec, "podFailurePolicy") && !matches!(replacement, "" | "Failed") {
        errors.unsupported("spec.podReplacementPolicy", replacement, &["Failed"]);
    }
    template::validate(errors, spec, &["OnFailure", "Never"], "Job");
    if is_set(spec, "podFailurePolicy") && text(&spec["template"]["spec"], "restartPolicy") != "Never" {
        let policy = text(&spec["template"]["spec"], "restartPolicy");
        let detail = "only \"Never\" is supported when podFailurePolicy is specified";
        errors.invalid("spec.template.spec.restartPolicy", policy, detail);
    }
}

/// Validates `spec.managedBy`, a controller name such as `example.com/name`.
fn managed_by(errors: &mut Errors, spec: &Value) {
    const FIELD: &str = "spec.managedBy";
    const MAX: usize = 63;
    let name = text(spec, "managedBy");
    if !is_set(spec, "managedBy") {
        return;
    }
    if name.is_empty() {
        errors.required(FIELD, "");
    } else if name.len() > MAX {
        errors.too_long(FIELD, MAX);
    } else {
        match name.split_once('/') {
            Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
                errors.each_invalid(FIELD, domain, dns1123_subdomain(domain));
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
    let name = text(&job["metadata"], "name");
    let path = "spec.template.metadata.labels";
    for (label, expected) in [
        (LEGACY_CONTROLLER_UID_LABEL, uid),
        (CONTROLLER_UID_LABEL, uid),
        (LEGACY_JOB_NAME_LABEL, name),
        (JOB_NAME_LABEL, name),
    ] {
        if text(labels, label) != expected {
            errors.invalid(&format!("{path}[{label}]"), text(labels, label), format!("must be '{expected}'"));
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
    let elastic = text(old_spec, "completionMode") == "Indexed"
        && int(spec, "completions").is_some()
        && int(spec, "completions") == int(spec, "parallelism");
    if !elastic {
        errors.immutable("spec.completions", spec, old_spec, "completions");
    }
    for key in ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        errors.immutable(&format!("spec.{key}"), spec, old_spec, key);
    }
    let (new, old_template) = (&spec["template"], &old_spec["template"]);
    // Scheduling fields are mutable while a Job is suspended and has never started.
    let scheduling_mutable = flag(old_spec, "suspend") && !is_set(&old["status"], "startTime");
    if immutable_part(new, scheduling_mutable) != immutable_part(old_template, scheduling_mutable) {
        errors.invalid("spec.template", new.clone(), IMMUTABLE);
    }
}

fn immutable_part(template: &Value, scheduling_mutable: bool) -> Value {
    let mut template = template.clone();
    if !scheduling_mutable {
        return template;
    }
    if let Some(metadata) = existing(&mut template, "metadata") {
        remove(metadata, "labels");
        remove(metadata, "annotations");
    }
    if let Some(spec) = existing(&mut template, "spec") {
        for key in ["nodeSelector", "tolerations", "schedulingGates", "affinity"] {
            remove(spec, key);
        }
    }
    template
}
