//! The controls that the level `restricted` adds.

use super::baseline::{added, is_known_profile, proc_mount, profile, seccomp};
use super::spec::{Violation, context, is_for_windows, named, plural, quoted, setters, those};
use super::{NOW, Rule, has_own_users, rule};
use crate::builtin::value::{int, is_set, list, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// In the order in which they are told of.
pub(super) static RULES: [Rule; 12] = [
    rule("allowPrivilegeEscalation", 8..=24, escalation),
    rule("allowPrivilegeEscalation", 25..=NOW, |metadata, spec| not_on_windows(escalation, metadata, spec)),
    instead("capabilities_baseline", rule("capabilities_restricted", 22..=24, capabilities)),
    instead(
        "capabilities_baseline",
        rule("capabilities_restricted", 25..=NOW, |metadata, spec| not_on_windows(capabilities, metadata, spec)),
    ),
    instead("procMount", rule("procMount_restricted", 35..=NOW, proc_mount)),
    instead("hostPathVolumes", rule("restrictedVolumes", 0..=NOW, volumes)),
    rule("runAsNonRoot", 0..=34, non_root),
    rule("runAsNonRoot", 35..=NOW, |metadata, spec| if has_own_users(spec) { None } else { non_root(metadata, spec) }),
    rule("runAsUser", 23..=34, root),
    rule("runAsUser", 35..=NOW, |metadata, spec| if has_own_users(spec) { None } else { root(metadata, spec) }),
    instead("seccompProfile_baseline", rule("seccompProfile_restricted", 19..=24, seccomp_demanded)),
    instead(
        "seccompProfile_baseline",
        rule("seccompProfile_restricted", 25..=NOW, |metadata, spec| not_on_windows(seccomp_demanded, metadata, spec)),
    ),
];

const fn instead(overridden: &'static str, rule: Rule) -> Rule {
    Rule {
        id: rule.id,
        versions: *rule.versions.start()..=*rule.versions.end(),
        overrides: Some(overridden),
        check: rule.check,
    }
}

fn not_on_windows(check: fn(&Value, &Value) -> Option<Violation>, metadata: &Value, spec: &Value) -> Option<Violation> {
    if is_for_windows(spec) { None } else { check(metadata, spec) }
}

fn escalation(_: &Value, spec: &Value) -> Option<Violation> {
    let who = those(spec, |container| context(container).get("allowPrivilegeEscalation") != Some(&Value::Bool(false)));
    let told = || format!("{} must set securityContext.allowPrivilegeEscalation=false", named(&who));
    (!who.is_empty()).then(|| Violation::new("allowPrivilegeEscalation != false", told()))
}

fn capabilities(_: &Value, spec: &Value) -> Option<Violation> {
    let keeping = those(spec, |container| {
        !list(&context(container)["capabilities"], "drop").iter().any(|dropped| dropped == "ALL")
    });
    let mut told = Vec::new();
    if !keeping.is_empty() {
        told.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named(&keeping)));
    }
    if let Some((who, added)) = added(spec, &["NET_BIND_SERVICE"]) {
        let (who, added) = (named(&who), quoted(added));
        told.push(format!("{who} must not include {added} in securityContext.capabilities.add"));
    }
    (!told.is_empty()).then(|| Violation::new("unrestricted capabilities", told.join("; ")))
}

fn volumes(_: &Value, spec: &Value) -> Option<Violation> {
    const ALLOWED: [&str; 8] =
        ["configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "persistentVolumeClaim", "projected", "secret"];
    let mut types = BTreeSet::new();
    let mut names = Vec::new();
    for volume in list(spec, "volumes") {
        if ALLOWED.iter().any(|source| is_set(volume, source)) {
            continue;
        }
        let source = volume.as_object().into_iter().flatten().find(|(key, value)| *key != "name" && !value.is_null());
        types.insert(source.map_or("unknown", |(source, _)| source.as_str()));
        names.push(text(volume, "name"));
    }
    (!names.is_empty()).then(|| {
        let uses = if names.len() == 1 { "uses" } else { "use" };
        let (volumes, word) = (plural("volume", names.len()), plural("restricted volume type", types.len()));
        Violation::new(
            "restricted volume types",
            format!("{volumes} {} {uses} {word} {}", quoted(names), quoted(types)),
        )
    })
}

fn non_root(_: &Value, spec: &Value) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let says = |context: &Value| context.get("runAsNonRoot").and_then(Value::as_bool);
    if let Some(who) = setters(spec, |context| says(context) == Some(false)) {
        return Some(Violation::new(REASON, format!("{who} must not set securityContext.runAsNonRoot=false")));
    }
    let silent = those(spec, |container| says(context(container)).is_none());
    (says(context(spec)).is_none() && !silent.is_empty()).then(|| {
        Violation::new(REASON, format!("pod or {} must set securityContext.runAsNonRoot=true", named(&silent)))
    })
}

fn root(_: &Value, spec: &Value) -> Option<Violation> {
    let who = setters(spec, |context| int(context, "runAsUser") == Some(0))?;
    Some(Violation::new("runAsUser=0", format!("{who} must not set runAsUser=0")))
}

fn seccomp_demanded(metadata: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    if let Some(wrong) = seccomp(metadata, spec) {
        return Some(wrong);
    }
    let silent = those(spec, |container| profile(context(container), FIELD).is_none());
    let by_pod = profile(context(spec), FIELD).is_some_and(is_known_profile);
    (!by_pod && !silent.is_empty()).then(|| {
        let who = named(&silent);
        let detail =
            format!("pod or {who} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"");
        Violation::new(FIELD, detail)
    })
}
