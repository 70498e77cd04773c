//! The checks that the `restricted` Pod Security Standard adds to `baseline`.

use super::baseline::{check_proc_mount, check_seccomp, forbidden_capabilities, is_confined_profile, profile_type};
use super::spec::{
    Violation, containers_where, describe_containers, describe_contexts, is_for_windows, join_quoted, pluralize,
    security_context,
};
use super::{LATEST, Rule, rule, uses_user_namespace};
use crate::builtin::common::value::{int_field, is_set, list_field, str_field};
use serde_json::Value;
use std::collections::BTreeSet;

/// The checks, in the order in which violations are reported. Each applies to a range of Kubernetes minor versions.
pub(super) static RULES: [Rule; 12] =
    [
        rule("allowPrivilegeEscalation", 8..=24, check_privilege_escalation),
        rule("allowPrivilegeEscalation", 25..=LATEST, |metadata, spec| {
            skip_on_windows(check_privilege_escalation, metadata, spec)
        }),
        overriding("capabilities_baseline", rule("capabilities_restricted", 22..=24, check_capabilities)),
        overriding(
            "capabilities_baseline",
            rule("capabilities_restricted", 25..=LATEST, |metadata, spec| {
                skip_on_windows(check_capabilities, metadata, spec)
            }),
        ),
        overriding("procMount", rule("procMount_restricted", 35..=LATEST, check_proc_mount)),
        overriding("hostPathVolumes", rule("restrictedVolumes", 0..=LATEST, check_volume_types)),
        rule("runAsNonRoot", 0..=34, check_run_as_non_root),
        rule("runAsNonRoot", 35..=LATEST, |metadata, spec| {
            if uses_user_namespace(spec) { None } else { check_run_as_non_root(metadata, spec) }
        }),
        rule("runAsUser", 23..=34, check_run_as_user),
        rule("runAsUser", 35..=LATEST, |metadata, spec| {
            if uses_user_namespace(spec) { None } else { check_run_as_user(metadata, spec) }
        }),
        overriding("seccompProfile_baseline", rule("seccompProfile_restricted", 19..=24, check_seccomp_required)),
        overriding(
            "seccompProfile_baseline",
            rule("seccompProfile_restricted", 25..=LATEST, |metadata, spec| {
                skip_on_windows(check_seccomp_required, metadata, spec)
            }),
        ),
    ];

const fn overriding(overridden: &'static str, rule: Rule) -> Rule {
    Rule {
        id: rule.id,
        versions: *rule.versions.start()..=*rule.versions.end(),
        overrides: Some(overridden),
        check: rule.check,
    }
}

fn skip_on_windows(
    check: fn(&Value, &Value) -> Option<Violation>,
    metadata: &Value,
    spec: &Value,
) -> Option<Violation> {
    if is_for_windows(spec) { None } else { check(metadata, spec) }
}

fn check_privilege_escalation(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = containers_where(spec, |container| {
        security_context(container).get("allowPrivilegeEscalation") != Some(&Value::Bool(false))
    });
    let details =
        || format!("{} must set securityContext.allowPrivilegeEscalation=false", describe_containers(&offenders));
    (!offenders.is_empty()).then(|| Violation::new("allowPrivilegeEscalation != false", details()))
}

fn check_capabilities(_: &Value, spec: &Value) -> Option<Violation> {
    let missing_drop = containers_where(spec, |container| {
        !list_field(&security_context(container)["capabilities"], "drop").iter().any(|dropped| dropped == "ALL")
    });
    let mut details = Vec::new();
    if !missing_drop.is_empty() {
        details.push(format!(
            "{} must set securityContext.capabilities.drop=[\"ALL\"]",
            describe_containers(&missing_drop)
        ));
    }
    if let Some((offenders, added)) = forbidden_capabilities(spec, &["NET_BIND_SERVICE"]) {
        let (offenders, added) = (describe_containers(&offenders), join_quoted(added));
        details.push(format!("{offenders} must not include {added} in securityContext.capabilities.add"));
    }
    (!details.is_empty()).then(|| Violation::new("unrestricted capabilities", details.join("; ")))
}

fn check_volume_types(_: &Value, spec: &Value) -> Option<Violation> {
    const ALLOWED: [&str; 8] =
        ["configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"];
    let mut types = BTreeSet::new();
    let mut names = Vec::new();
    for volume in list_field(spec, "volumes") {
        if ALLOWED.iter().any(|source| is_set(volume, source)) {
            continue;
        }
        let source = volume.as_object().into_iter().flatten().find(|(key, value)| *key != "name" && !value.is_null());
        types.insert(source.map_or("unknown", |(source, _)| source.as_str()));
        names.push(str_field(volume, "name"));
    }
    (!names.is_empty()).then(|| {
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let (volumes, noun) = (pluralize("volume", names.len()), pluralize("restricted volume type", types.len()));
        Violation::new(
            "restricted volume types",
            format!("{volumes} {} {verb} {noun} {}", join_quoted(names), join_quoted(types)),
        )
    })
}

fn check_run_as_non_root(_: &Value, spec: &Value) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let run_as_non_root = |context: &Value| context.get("runAsNonRoot").and_then(Value::as_bool);
    if let Some(offenders) = describe_contexts(spec, |context| run_as_non_root(context) == Some(false)) {
        return Some(Violation::new(REASON, format!("{offenders} must not set securityContext.runAsNonRoot=false")));
    }
    let unset = containers_where(spec, |container| run_as_non_root(security_context(container)).is_none());
    (run_as_non_root(security_context(spec)).is_none() && !unset.is_empty()).then(|| {
        Violation::new(
            REASON,
            format!("pod or {} must set securityContext.runAsNonRoot=true", describe_containers(&unset)),
        )
    })
}

fn check_run_as_user(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = describe_contexts(spec, |context| int_field(context, "runAsUser") == Some(0))?;
    Some(Violation::new("runAsUser=0", format!("{offenders} must not set runAsUser=0")))
}

fn check_seccomp_required(metadata: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    if let Some(violation) = check_seccomp(metadata, spec) {
        return Some(violation);
    }
    let unset = containers_where(spec, |container| profile_type(security_context(container), FIELD).is_none());
    let pod_sets_profile = profile_type(security_context(spec), FIELD).is_some_and(is_confined_profile);
    (!pod_sets_profile && !unset.is_empty()).then(|| {
        let offenders = describe_containers(&unset);
        let detail = format!(
            "pod or {offenders} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
        );
        Violation::new(FIELD, detail)
    })
}
