use super::*;
use serde_json::json;

fn demand(level: Level, version: Version) -> Demand {
    Demand { level, version }
}

fn told(level: Level, version: Version, spec: &Value) -> String {
    complaint(demand(level, version), &json!({}), spec).unwrap_or_default()
}

fn one(context: Value) -> Value {
    json!({"containers": [{"name": "a", "securityContext": context}]})
}

/// A Pod that keeps to everything, with changes.
fn good(changes: &Value) -> Value {
    let context = json!({
        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}, "runAsNonRoot": true,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut spec = one(context);
    crate::patch::merge_patch(&spec, changes).map(|merged| spec = merged).unwrap();
    spec
}

#[test]
fn a_plain_pod_is_told_all_that_restricted_demands() {
    let plain = json!({"containers": [{"name": "nginx", "image": "nginx"}]});
    assert_eq!(told(Level::Baseline, Version::Latest, &plain), "");
    assert_eq!(
        told(Level::Restricted, Version::Latest, &plain),
        "allowPrivilegeEscalation != false (container \"nginx\" must set \
         securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"nginx\" must set \
         securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"nginx\" must set \
         securityContext.runAsNonRoot=true), seccompProfile (pod or container \"nginx\" must set \
         securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    assert_eq!(told(Level::Restricted, Version::Latest, &good(&json!({}))), "");
}

#[test]
fn baseline_in_upstreams_words() {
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
        (one(json!({"privileged": true})), "privileged (container \"a\" must not set securityContext.privileged=true)"),
        (
            one(json!({"capabilities": {"add": ["CHOWN", "SYS_TIME", "NET_RAW"]}})),
            "non-default capabilities (container \"a\" must not include \"NET_RAW\", \"SYS_TIME\" in \
             securityContext.capabilities.add)",
        ),
        (
            one(json!({"procMount": "Unmasked"})),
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
            one(json!({"appArmorProfile": profile("Unconfined")})),
            "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\")",
        ),
        (json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}]}}), "forbidden sysctls (kernel.msgmax)"),
        (
            json!({"securityContext": {"windowsOptions": {"hostProcess": true}}}),
            "hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)",
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(told(Level::Baseline, Version::Latest, &spec), expected, "{spec}");
        assert_eq!(told(Level::Privileged, Version::Latest, &spec), "");
    }
    let annotated = json!({"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}});
    let latest = demand(Level::Baseline, Version::Latest);
    let found = complaint(latest, &annotated, &json!({})).unwrap();
    assert!(found.starts_with("forbidden AppArmor profile (annotation must not set"), "{found}");
}

#[test]
fn restricted_in_upstreams_words() {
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
        assert_eq!(told(Level::Restricted, Version::Latest, &good(&changes)), expected, "{changes}");
    }
    let mut adding = good(&json!({}));
    adding["containers"][0]["securityContext"]["capabilities"] =
        json!({"drop": ["ALL"], "add": ["CHOWN", "NET_BIND_SERVICE"]});
    assert_eq!(
        told(Level::Restricted, Version::Latest, &adding),
        "unrestricted capabilities (container \"a\" must not include \"CHOWN\" in securityContext.capabilities.add)"
    );
}

#[test]
fn versions_keep_what_they_demanded() {
    let sysctl = |name: &str| json!({"securityContext": {"sysctls": [{"name": name}]}});
    let own_users = json!({"hostUsers": false, "containers": [
        {"name": "a", "securityContext": {"procMount": "Unmasked"}},
    ]});
    let probe = json!({"containers": [{"name": "a", "livenessProbe": {"tcpSocket": {"host": "x"}}}]});
    // (Pod, the last version that lets it in or not, whether it does, what the next one does)
    let table = [
        (sysctl("net.ipv4.ip_local_reserved_ports"), 26, false),
        (sysctl("net.ipv4.tcp_fin_timeout"), 28, false),
        (json!({"securityContext": {"seLinuxOptions": {"type": "container_engine_t"}}}), 30, false),
        (probe, 33, true),
        (own_users, 34, false),
    ];
    for (spec, last, allowed) in table {
        let at = |minor| told(Level::Baseline, Version::Minor(minor), &spec).is_empty();
        assert_eq!((at(last), at(last + 1), at(500)), (allowed, !allowed, !allowed), "{spec}");
    }
    let windows =
        json!({"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "a"}]});
    assert!(told(Level::Restricted, Version::Minor(24), &windows).starts_with("allowPrivilegeEscalation"));
    assert_eq!(told(Level::Restricted, Version::Minor(25), &windows), "");
    let plain = json!({"containers": [{"name": "a"}]});
    assert_eq!(
        told(Level::Restricted, Version::Minor(7), &plain),
        "runAsNonRoot != true (pod or container \"a\" must set securityContext.runAsNonRoot=true)"
    );
}

fn namespace(labels: &[(&str, &str)]) -> Value {
    let labels: serde_json::Map<String, Value> =
        labels.iter().map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), (*value).into())).collect();
    json!({"metadata": {"name": "n", "labels": labels}})
}

#[test]
fn labels() {
    let of = |labels: &[(&str, &str)]| {
        let (policy, errors) = Policy::of(&namespace(labels));
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        (format!("{} {} {}", policy.enforce, policy.audit, policy.warn), errors.join("; "))
    };
    let open = "privileged:latest";
    assert_eq!(of(&[]), (format!("{open} {open} {open}"), String::new()));
    let enforced = of(&[("enforce", "baseline"), ("enforce-version", "v1.30")]);
    assert_eq!(enforced.0, format!("baseline:v1.30 {open} baseline:v1.30"), "what is enforced is warned of");
    let own =
        of(&[("enforce", "baseline"), ("warn", "restricted"), ("audit", "restricted"), ("audit-version", "v1.0")]);
    assert_eq!(own.0, "baseline:latest restricted:v1.0 restricted:latest");
    let wrong = of(&[("enforce", "none"), ("warn-version", "1.30")]);
    assert_eq!(wrong.0, format!("restricted:latest {open} {open}"));
    assert_eq!(
        wrong.1,
        "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"none\": must be one of privileged, \
         baseline, restricted; metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: \"1.30\": \
         must be \"latest\" or \"v1.x\""
    );
    for version in ["v1.01", "v1.", "v2.0", "v1.+1", "v1.99999999999"] {
        assert!(!of(&[("warn-version", version)]).1.is_empty(), "{version}");
    }
}

#[test]
fn pods_are_refused_and_workloads_warned() {
    let kind = |group: &str, resource: &str| GroupResource { group: group.into(), resource: resource.into() };
    let enforced = namespace(&[("enforce", "baseline")]);
    let spec = json!({"hostPID": true, "containers": []});
    let pod = json!({"metadata": {}, "spec": spec});
    let words = "violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    let refused = judge(&enforced, &kind("", "pods"), &pod);
    assert_eq!((refused.forbidden.as_deref(), refused.warning), (Some(words), None));
    let job = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": spec}}}}});
    let workloads = [
        (kind("apps", "deployments"), json!({"spec": {"template": {"spec": spec}}})),
        (kind("", "podtemplates"), json!({"template": {"spec": spec}})),
        (kind("batch", "cronjobs"), job),
    ];
    for (kind, object) in workloads {
        assert!(concerns(&kind));
        let verdict = judge(&enforced, &kind, &object);
        let expected = format!("would {}", words.replace("violates", "violate"));
        assert_eq!((verdict.forbidden, verdict.warning), (None, Some(expected)), "{kind}");
    }
    assert!(!concerns(&kind("", "services")));
    let audited = judge(&namespace(&[("audit", "baseline")]), &kind("", "pods"), &pod);
    assert!(audited.audit.is_some() && audited.forbidden.is_none() && audited.warning.is_none());
    assert_eq!(judge(&namespace(&[]), &kind("", "pods"), &pod), Verdict::default());
}

#[test]
fn a_namespace_that_demands_more_tells_of_its_pods() {
    let (open, baseline) = (namespace(&[]), namespace(&[("enforce", "baseline")]));
    let restricted = namespace(&[("enforce", "restricted")]);
    assert!(tightens(&baseline, &open) && tightens(&restricted, &baseline));
    assert!(!tightens(&open, &baseline) && !tightens(&baseline, &restricted) && !tightens(&baseline, &baseline));
    let pod = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let pods = [
        pod("c", json!({"hostPID": true})),
        pod("b", json!({"hostPID": true})),
        pod("fine", json!({})),
        pod("d", one(json!({"privileged": true}))),
        pod("e", json!({"hostIPC": true})),
    ];
    assert_eq!(
        review(&baseline, &pods, 7),
        [
            "new PodSecurity enforce level only checked against the first 5 of 7 existing pods",
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "b (and 2 other pods): host namespaces",
            "d: privileged",
        ]
    );
    assert!(review(&baseline, &pods[2..3], 1).is_empty());
}

#[test]
fn only_some_updates_of_pods_matter() {
    let pod = |image: &str, more: Value| json!({"spec": {"containers": [{"name": "a", "image": image}], "ephemeralContainers": more}});
    let old = pod("x", json!([]));
    assert!(!matters(&old, &old));
    assert!(matters(&pod("y", json!([])), &old));
    assert!(matters(&pod("x", json!([{"name": "debug"}])), &old));
}
