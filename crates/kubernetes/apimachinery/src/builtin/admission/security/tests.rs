//! Tests of Pod Security Admission.

use super::*;
use serde_json::json;

fn standard(level: Level, version: Version) -> LevelVersion {
    LevelVersion { level, version }
}

fn message_for(level: Level, version: Version, spec: &Value) -> String {
    violation_message(standard(level, version), &json!({}), spec).unwrap_or_default()
}

fn spec_with_context(context: Value) -> Value {
    json!({"containers": [{"name": "a", "securityContext": context}]})
}

/// A spec that satisfies `restricted`, with `changes` merged in.
fn compliant_spec(changes: &Value) -> Value {
    let context = json!({
        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "runAsNonRoot": true,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut spec = spec_with_context(context);
    crate::patch::merge_patch(&spec, changes).map(|merged| spec = merged).unwrap();
    spec
}

#[test]
fn default_pod_violates_restricted() {
    let plain = json!({"containers": [{"name": "nginx", "image": "nginx"}]});
    assert_eq!(message_for(Level::Baseline, Version::Latest, &plain), "");
    assert_eq!(
        message_for(Level::Restricted, Version::Latest, &plain),
        "allowPrivilegeEscalation != false (container \"nginx\" must set \
         securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"nginx\" must set \
         securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"nginx\" must set \
         securityContext.runAsNonRoot=true), seccompProfile (pod or container \"nginx\" must set \
         securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    assert_eq!(message_for(Level::Restricted, Version::Latest, &compliant_spec(&json!({}))), "");
}

#[test]
fn baseline_messages_match_upstream() {
    let probe = json!({"httpGet": {"host": "10.0.0.1", "port": 1}});
    let profile = |type_: &str| json!({"type": type_});
    let table = [
        (json!({"hostNetwork": true, "hostIPC": true}), "host namespaces (hostNetwork=true, hostIPC=true)"),
        (json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}), "hostPath volumes (volume \"v\")"),
        (
            json!({"initContainers": [{"name": "i", "ports": [{"hostPort": 80}]}],
                "containers": [{"name": "a", "ports": [{"hostPort": 8080}, {"hostPort": 0}]}]}),
            "hostPort (containers \"i\", \"a\" use hostPorts 80, 8080)",
        ),
        (
            json!({"containers": [{"name": "a", "livenessProbe": probe}]}),
            "hostProbesOrHostLifecycle (container \"a\" uses hostProbeOrHostLifecycle \"10.0.0.1\")",
        ),
        (
            spec_with_context(json!({"privileged": true})),
            "privileged (container \"a\" must not set securityContext.privileged=true)",
        ),
        (
            spec_with_context(json!({"capabilities": {"add": ["CHOWN", "SYS_TIME", "NET_RAW"]}})),
            "non-default capabilities (container \"a\" must not include \"NET_RAW\", \"SYS_TIME\" in \
             securityContext.capabilities.add)",
        ),
        (
            spec_with_context(json!({"procMount": "Unmasked"})),
            "procMount (container \"a\" must not set securityContext.procMount to \"Unmasked\")",
        ),
        (
            json!({"securityContext": {"seLinuxOptions": {"type": "spc_t", "user": "u"}}}),
            "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
        ),
        (
            json!({"securityContext": {"seccompProfile": profile("Unconfined")}}),
            "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
        (
            spec_with_context(json!({"appArmorProfile": profile("Unconfined")})),
            "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\")",
        ),
        (json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}]}}), "forbidden sysctls (kernel.msgmax)"),
        (
            json!({"securityContext": {"windowsOptions": {"hostProcess": true}}}),
            "hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)",
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(message_for(Level::Baseline, Version::Latest, &spec), expected, "{spec}");
        assert_eq!(message_for(Level::Privileged, Version::Latest, &spec), "");
    }
    let annotated = json!({"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}});
    let latest = standard(Level::Baseline, Version::Latest);
    let message = violation_message(latest, &annotated, &json!({})).unwrap();
    assert!(message.starts_with("forbidden AppArmor profile (annotation must not set"), "{message}");
}

#[test]
fn restricted_messages_match_upstream() {
    let table = [
        (
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "nfs": {}}, {"name": "x", "emptyDir": {}}]}),
            "restricted volume types (volumes \"v\", \"w\" use restricted volume types \"hostPath\", \"nfs\")",
        ),
        (
            json!({"securityContext": {"runAsNonRoot": false, "runAsUser": 0}}),
            "runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false), \
             runAsUser=0 (pod must not set runAsUser=0)",
        ),
        (
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
            "seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
    ];
    for (changes, expected) in table {
        assert_eq!(message_for(Level::Restricted, Version::Latest, &compliant_spec(&changes)), expected, "{changes}");
    }
    let mut with_added_capabilities = compliant_spec(&json!({}));
    with_added_capabilities["containers"][0]["securityContext"]["capabilities"] =
        json!({"drop": ["ALL"], "add": ["CHOWN", "NET_BIND_SERVICE"]});
    assert_eq!(
        message_for(Level::Restricted, Version::Latest, &with_added_capabilities),
        "unrestricted capabilities (container \"a\" must not include \"CHOWN\" in securityContext.capabilities.add)"
    );
}

#[test]
fn checks_depend_on_policy_version() {
    let sysctl = |name: &str| json!({"securityContext": {"sysctls": [{"name": name}]}});
    let user_namespace_pod = json!({"hostUsers": false, "containers": [
        {"name": "a", "securityContext": {"procMount": "Unmasked"}},
    ]});
    let probe = json!({"containers": [{"name": "a", "livenessProbe": {"tcpSocket": {"host": "x"}}}]});
    // (Pod spec, last version before the result flips, whether that version allows it)
    let table = [
        (sysctl("net.ipv4.ip_local_reserved_ports"), 26, false),
        (sysctl("net.ipv4.tcp_fin_timeout"), 28, false),
        (json!({"securityContext": {"seLinuxOptions": {"type": "container_engine_t"}}}), 30, false),
        (probe, 33, true),
        (user_namespace_pod, 34, false),
    ];
    for (spec, last_minor, allowed) in table {
        let is_allowed_at = |minor| message_for(Level::Baseline, Version::Minor(minor), &spec).is_empty();
        assert_eq!(
            (is_allowed_at(last_minor), is_allowed_at(last_minor + 1), is_allowed_at(500)),
            (allowed, !allowed, !allowed),
            "{spec}"
        );
    }
    let windows =
        json!({"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "a"}]});
    assert!(message_for(Level::Restricted, Version::Minor(24), &windows).starts_with("allowPrivilegeEscalation"));
    assert_eq!(message_for(Level::Restricted, Version::Minor(25), &windows), "");
    let plain = json!({"containers": [{"name": "a"}]});
    assert_eq!(
        message_for(Level::Restricted, Version::Minor(7), &plain),
        "runAsNonRoot != true (pod or container \"a\" must set securityContext.runAsNonRoot=true)"
    );
}

fn namespace(labels: &[(&str, &str)]) -> Value {
    let labels: serde_json::Map<String, Value> =
        labels.iter().map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), (*value).into())).collect();
    json!({"metadata": {"name": "n", "labels": labels}})
}

#[test]
fn parses_namespace_labels() {
    let parse = |labels: &[(&str, &str)]| {
        let (policy, errors) = Policy::of(&namespace(labels));
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        (format!("{} {} {}", policy.enforce, policy.audit, policy.warn), errors.join("; "))
    };
    let privileged = "privileged:latest";
    assert_eq!(parse(&[]), (format!("{privileged} {privileged} {privileged}"), String::new()));
    let enforced = parse(&[("enforce", "baseline"), ("enforce-version", "v1.30")]);
    assert_eq!(enforced.0, format!("baseline:v1.30 {privileged} baseline:v1.30"), "warn defaults to enforce");
    let explicit =
        parse(&[("enforce", "baseline"), ("warn", "restricted"), ("audit", "restricted"), ("audit-version", "v1.0")]);
    assert_eq!(explicit.0, "baseline:latest restricted:v1.0 restricted:latest");
    let invalid = parse(&[("enforce", "none"), ("warn-version", "1.30")]);
    assert_eq!(invalid.0, format!("restricted:latest {privileged} {privileged}"));
    assert_eq!(
        invalid.1,
        "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"none\": must be one of privileged, \
         baseline, restricted; metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: \"1.30\": \
         must be \"latest\" or \"v1.x\""
    );
    for version in ["v1.01", "v1.", "v2.0", "v1.+1", "v1.99999999999"] {
        assert!(!parse(&[("warn-version", version)]).1.is_empty(), "{version}");
    }
}

#[test]
fn rejects_pods_and_warns_for_workloads() {
    let kind = |group: &str, resource: &str| GroupResource { group: group.into(), resource: resource.into() };
    let enforced = namespace(&[("enforce", "baseline")]);
    let spec = json!({"hostPID": true, "containers": []});
    let pod = json!({"metadata": {}, "spec": spec});
    let message = "violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    let rejected = evaluate(&enforced, &kind("", "pods"), &pod);
    assert_eq!((rejected.forbidden.as_deref(), rejected.warning), (Some(message), None));
    let job = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}});
    let workloads = [
        (kind("apps", "deployments"), json!({"spec": {"template": {"spec": spec}}})),
        (kind("", "podtemplates"), json!({"template": {"spec": spec}})),
        (kind("batch", "cronjobs"), job),
    ];
    for (kind, object) in workloads {
        assert!(applies_to(&kind));
        let verdict = evaluate(&enforced, &kind, &object);
        let expected = format!("would {}", message.replace("violates", "violate"));
        assert_eq!((verdict.forbidden, verdict.warning), (None, Some(expected)), "{kind}");
    }
    assert!(!applies_to(&kind("", "services")));
    let audited = evaluate(&namespace(&[("audit", "baseline")]), &kind("", "pods"), &pod);
    assert!(audited.audit.is_some() && audited.forbidden.is_none() && audited.warning.is_none());
    assert_eq!(evaluate(&namespace(&[]), &kind("", "pods"), &pod), Verdict::default());
}

#[test]
fn tightening_a_namespace_warns_about_existing_pods() {
    let (privileged, baseline) = (namespace(&[]), namespace(&[("enforce", "baseline")]));
    let restricted = namespace(&[("enforce", "restricted")]);
    assert!(tightens(&baseline, &privileged) && tightens(&restricted, &baseline));
    assert!(!tightens(&privileged, &baseline) && !tightens(&baseline, &restricted) && !tightens(&baseline, &baseline));
    let pod = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let pods = [
        pod("c", json!({"hostPID": true})),
        pod("b", json!({"hostPID": true})),
        pod("fine", json!({})),
        pod("d", spec_with_context(json!({"privileged": true}))),
        pod("e", json!({"hostIPC": true})),
    ];
    assert_eq!(
        check_existing_pods(&baseline, &pods, 7),
        [
            "new PodSecurity enforce level only checked against the first 5 of 7 existing pods",
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "b (and 2 other pods): host namespaces",
            "d: privileged",
        ]
    );
    assert!(check_existing_pods(&baseline, &pods[2..3], 1).is_empty());
}

#[test]
fn only_image_changes_and_new_containers_are_reevaluated() {
    let pod = |image: &str, extra: Value| json!({"spec": {"containers": [{"name": "a", "image": image}], "ephemeralContainers": extra}});
    let old = pod("x", json!([]));
    assert!(!is_significant_update(&old, &old));
    assert!(is_significant_update(&pod("y", json!([])), &old));
    assert!(is_significant_update(&pod("x", json!([{"name": "debug"}])), &old));
}
