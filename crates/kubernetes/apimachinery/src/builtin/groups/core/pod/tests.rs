//! Tests of Pod defaults, validation and updates.

mod validation;

use super::*;
use crate::builtin::all;

/// Defaults, prepares and validates a new Pod. Returns it with the error messages.
fn create_pod(spec: Value) -> (Value, Vec<String>) {
    let definition = all().iter().find(|definition| definition.gvk.kind == "Pod").unwrap();
    let metadata = json!({
        "name": "p", "namespace": "n", "uid": "00000000-0000-4000-8000-000000000000",
        "creationTimestamp": "2026-01-01T00:00:00Z",
    });
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    default_pod(&mut pod);
    prepare(&mut pod, None);
    definition.schema.apply_defaults(&mut pod);
    let mut errors = definition.schema.validate(&pod);
    errors.extend(validate(&pod, None));
    (pod, errors.iter().map(ToString::to_string).collect())
}

fn spec_with_container(container: Value) -> Value {
    let mut container = container;
    for (key, value) in [("name", "c"), ("image", "i:1")] {
        if container.get(key).is_none() {
            container[key] = value.into();
        }
    }
    json!({"containers": [container]})
}

#[test]
fn defaults_match_upstream() {
    let (pod, errors) = create_pod(spec_with_container(json!({"ports": [{"containerPort": 80}]})));
    assert!(errors.is_empty(), "{errors:?}");
    let spec = &pod["spec"];
    for (key, expected) in [
        ("restartPolicy", json!("Always")),
        ("dnsPolicy", json!("ClusterFirst")),
        ("schedulerName", json!("default-scheduler")),
        ("terminationGracePeriodSeconds", json!(30)),
        ("securityContext", json!({})),
        ("enableServiceLinks", json!(true)),
    ] {
        assert_eq!(spec[key], expected, "{key}");
    }
    let container = &spec["containers"][0];
    assert_eq!(container["ports"][0]["protocol"], "TCP");
    assert_eq!(container["imagePullPolicy"], "IfNotPresent");
    assert_eq!(container["terminationMessagePath"], "/dev/termination-log");
    assert_eq!(container["resources"], json!({}));
    assert_eq!(pod["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
}

#[test]
fn negative_grace_period_becomes_one_second() {
    let mut spec = spec_with_container(json!({}));
    spec["terminationGracePeriodSeconds"] = (-5).into();
    let (pod, errors) = create_pod(spec);
    assert_eq!((&pod["spec"]["terminationGracePeriodSeconds"], errors.len()), (&json!(1), 0));
}

#[test]
fn pull_policy_follows_from_the_tag() {
    for (image, policy) in [
        ("a", "Always"),
        ("a:latest", "Always"),
        ("a:1", "IfNotPresent"),
        ("host:5000/a", "Always"),
        ("host:5000/a:1", "IfNotPresent"),
        ("a@sha256:0123", "IfNotPresent"),
        ("a:latest@sha256:0123", "Always"),
    ] {
        let (pod, _) = create_pod(spec_with_container(json!({"image": image})));
        assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], policy, "{image}");
    }
}

#[test]
fn quality_of_service_follows_from_resources() {
    for (resources, class) in [
        (json!({}), "BestEffort"),
        (json!({"requests": {"cpu": "0"}}), "BestEffort"),
        (json!({"requests": {"cpu": "100m"}}), "Burstable"),
        (json!({"limits": {"cpu": "1"}}), "Burstable"),
        (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed"),
        (
            json!({"limits": {"cpu": 1, "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}}),
            "Guaranteed",
        ),
        (json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}), "Burstable"),
    ] {
        let (pod, errors) = create_pod(spec_with_container(json!({"resources": resources})));
        assert!(errors.is_empty(), "{errors:?}");
        assert_eq!(pod["status"]["qosClass"], class, "{resources}");
    }
}

#[test]
fn requests_default_to_limits_and_are_canonical() {
    let (pod, _) =
        create_pod(spec_with_container(json!({"resources": {"limits": {"cpu": "0.5", "memory": "1024Mi"}}})));
    let resources = &pod["spec"]["containers"][0]["resources"];
    assert_eq!(resources["limits"], json!({"cpu": "500m", "memory": "1Gi"}));
    assert_eq!(resources["requests"], resources["limits"]);
    for (written, stored) in
        [("0.0001", "1m"), ("1.0001", "1001m"), ("10Pi", "10Pi"), ("9223372036854775807", "9223372036854775807")]
    {
        let (pod, _) = create_pod(spec_with_container(json!({"resources": {"requests": {"cpu": written}}})));
        assert_eq!(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], stored, "{written}");
    }
}

#[test]
fn pod_level_requests_default_from_containers_or_limits() {
    for (limits, container, requests, class) in [
        (json!({"cpu": "2", "memory": "1Gi"}), json!({}), json!({"cpu": "2", "memory": "1Gi"}), "Guaranteed"),
        (
            json!({"cpu": "2", "memory": "1Gi", "hugepages-2Mi": "4Mi"}),
            json!({"requests": {"cpu": "1500m"}, "limits": {"memory": "1Mi"}}),
            json!({"cpu": "1500m", "memory": "1Mi", "hugepages-2Mi": "4Mi"}),
            "Burstable",
        ),
    ] {
        let mut spec = spec_with_container(json!({"resources": container}));
        spec["resources"] = json!({"limits": limits});
        let (pod, errors) = create_pod(spec);
        assert!(errors.is_empty(), "{errors:?}");
        assert_eq!(pod["spec"]["resources"]["requests"], requests);
        assert_eq!(pod["status"]["qosClass"], class);
    }
}

#[test]
fn sets_explicit_zero_values() {
    let cpu_ref = json!({"resourceFieldRef": {"resource": "limits.cpu", "containerName": "c"}});
    let mut spec = spec_with_container(json!({"env": [{"name": "CPU", "valueFrom": cpu_ref}]}));
    let mut item = cpu_ref;
    item["path"] = "cpu".into();
    let items = json!({"items": [item]});
    spec["volumes"] = json!([
        {"name": "a", "downwardAPI": items},
        {"name": "b", "projected": {"sources": [{"downwardAPI": items}]}},
        {"name": "c", "azureDisk": {"diskName": "d", "diskURI": "/subscriptions/d"}},
    ]);
    let (pod, errors) = create_pod(spec);
    assert!(errors.is_empty(), "{errors:?}");
    let spec = &pod["spec"];
    let volumes = &spec["volumes"];
    for source in [
        &spec["containers"][0]["env"][0]["valueFrom"],
        &volumes[0]["downwardAPI"]["items"][0],
        &volumes[1]["projected"]["sources"][0]["downwardAPI"]["items"][0],
    ] {
        assert_eq!(source["resourceFieldRef"]["divisor"], "0");
    }
    assert_eq!(volumes[2]["azureDisk"]["readOnly"], false);
}

#[test]
fn pod_ip_and_pod_ips_stay_in_sync() {
    let both_fields = |ip: &str| json!({"podIP": ip, "podIPs": [{"ip": ip}]});
    for (status, expected) in [
        (json!({"podIP": "1.2.3.4"}), both_fields("1.2.3.4")),
        (json!({"podIPs": [{"ip": "1.2.3.4"}]}), both_fields("1.2.3.4")),
        (json!({"podIP": "1.2.3.5", "podIPs": [{"ip": "1.2.3.4"}]}), both_fields("1.2.3.5")),
        (
            json!({"podIP": "1.2.3.4", "podIPs": [{"ip": "1.2.3.4"}, {"ip": "::1"}]}),
            json!({"podIP": "1.2.3.4", "podIPs": [{"ip": "1.2.3.4"}, {"ip": "::1"}]}),
        ),
        (json!({}), json!({})),
    ] {
        let mut pod = json!({"spec": {}, "status": status});
        default_pod(&mut pod);
        assert_eq!(pod["status"], expected);
    }
}

#[test]
fn apparmor_annotations_become_fields() {
    let key = |name: &str| format!("container.apparmor.security.beta.kubernetes.io/{name}");
    let containers = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}, {"name": "d"}]);
    let mut pod = json!({
        "metadata": {"annotations": {
            key("a"): "localhost/file", key("b"): "unconfined", key("c"): "runtime/default", key("d"): "nonsense",
            key("e"): "unconfined",
        }},
        "spec": {"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}, "containers": containers},
    });
    prepare(&mut pod, None);
    let profile = |i: usize| pod["spec"]["containers"][i]["securityContext"]["appArmorProfile"].clone();
    assert_eq!(profile(0), json!({"type": "Localhost", "localhostProfile": "file"}));
    assert_eq!(profile(1), json!({"type": "Unconfined"}));
    assert_eq!((profile(2), profile(3)), (Value::Null, Value::Null), "inherited and invalid profiles are not copied");
    let errors: Vec<_> = validate(&pod, None).iter().map(ToString::to_string).collect();
    for (name, message) in
        [("d", "\"nonsense\": invalid AppArmor profile name: \"nonsense\""), ("e", "\"e\": container not found")]
    {
        let expected = format!("metadata.annotations[{}]: Invalid value: {message}", key(name));
        assert!(errors.contains(&expected), "{errors:?}");
    }
}

#[test]
fn gated_pod_has_scheduling_gated_condition() {
    let mut spec = spec_with_container(json!({}));
    spec["schedulingGates"] = json!([{"name": "a.b/c"}]);
    let (pod, errors) = create_pod(spec.clone());
    assert!(errors.is_empty(), "{errors:?}");
    let condition = &pod["status"]["conditions"][0];
    let actual = ["type", "status", "reason"].map(|field| condition[field].as_str().unwrap());
    assert_eq!(actual, ["PodScheduled", "False", "SchedulingGated"]);
    assert_eq!(condition["lastTransitionTime"], pod["metadata"]["creationTimestamp"]);
    spec["nodeName"] = "n".into();
    let expected = "spec.nodeName: Forbidden: cannot be set until all schedulingGates have been cleared";
    assert_eq!(create_pod(spec).1, [expected]);
}

#[test]
fn validation_errors_match_upstream() {
    let table = [
        (json!({"containers": []}), "spec.containers: Required value"),
        (json!({"containers": [{"name": "c"}]}), "spec.containers[0].image: Required value"),
        (spec_with_container(json!({"name": ""})), "spec.containers[0].name: Required value"),
        (
            spec_with_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]})),
            "spec.containers[0].volumeMounts[0].name: Not found: \"v\"",
        ),
        (
            spec_with_container(json!({"ports": [{"containerPort": 70000}]})),
            "spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive",
        ),
        (
            spec_with_container(json!({"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}})),
            "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1",
        ),
        (
            spec_with_container(json!({"livenessProbe": {"periodSeconds": 1}})),
            "spec.containers[0].livenessProbe: Required value: must specify a handler type",
        ),
        (
            spec_with_container(json!({"securityContext": {"runAsUser": 4_294_967_295_u32}})),
            "spec.containers[0].securityContext.runAsUser: Invalid value: 4294967295: must be between 0 and 2147483647, inclusive",
        ),
    ];
    for (spec, expected) in table {
        let (_, errors) = create_pod(spec);
        assert_eq!(errors, [expected]);
    }
    let duplicate_names = json!({"containers": [{"name": "c", "image": "i"}, {"name": "c", "image": "i"}]});
    assert!(create_pod(duplicate_names).1.contains(&"spec.containers[1].name: Duplicate value: \"c\"".to_owned()));
}

#[test]
fn validates_sysctls() {
    let sysctl_errors = |extra: Value, names: &[&str]| {
        let mut spec = spec_with_container(json!({}));
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        let sysctls: Vec<_> = names.iter().map(|name| json!({"name": name, "value": "1"})).collect();
        spec["securityContext"] = json!({"sysctls": sysctls});
        create_pod(spec).1
    };
    let extra = json!({});
    assert!(sysctl_errors(extra.clone(), &["kernel.shm_rmid_forced", "net/ipv4/conf/eth0.1/rp_filter"]).is_empty());
    let path = "spec.securityContext.sysctls";
    assert_eq!(
        sysctl_errors(extra.clone(), &["net.a", "net.a"]),
        [format!("{path}[1].name: Duplicate value: \"net.a\"")]
    );
    assert!(sysctl_errors(extra, &["net..a"])[0].contains("must have at most 253 characters and match regex"));
    for (field, name) in [("hostNetwork", "net.core.somaxconn"), ("hostIPC", "kernel/sem")] {
        let expected =
            format!("{path}[0].name: Invalid value: \"{name}\": may not be specified when '{field}' is true");
        assert_eq!(sysctl_errors(json!({field: true}), &[name]), [expected]);
    }
}

/// Chart templates emit an empty name when no secret is configured.
#[test]
fn pull_secret_name_may_be_empty() {
    let mut spec = spec_with_container(json!({}));
    spec["imagePullSecrets"] = json!([{"name": ""}]);
    assert!(create_pod(spec).1.is_empty());
}

#[test]
fn most_spec_fields_are_immutable() {
    let (mut pod, _) = create_pod(spec_with_container(json!({})));
    pod["spec"]["tolerations"] = json!([{"key": "a", "operator": "Exists"}]);
    let rejected_fields = |change: fn(&mut Value)| {
        let mut new = pod.clone();
        change(&mut new);
        prepare(&mut new, Some(&pod));
        validate(&new, Some(&pod)).iter().map(|error| error.field.clone()).collect::<Vec<_>>()
    };
    let no_errors: [&str; 0] = [];
    assert_eq!(rejected_fields(|_| {}), no_errors);
    assert_eq!(rejected_fields(|pod| pod["spec"]["containers"][0]["image"] = "i:2".into()), no_errors);
    assert_eq!(rejected_fields(|pod| pod["spec"]["activeDeadlineSeconds"] = 5.into()), no_errors);
    assert_eq!(rejected_fields(|pod| pod["spec"]["nodeName"] = "n".into()), ["spec"], "only a binding does that");
    let bind = |pod: &mut Value| {
        pod["spec"]["nodeName"] = "n".into();
        pod["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "True"}]);
    };
    assert_eq!(rejected_fields(bind), no_errors);
    assert_eq!(rejected_fields(|pod| pod["spec"]["hostNetwork"] = true.into()), ["spec"]);
    assert_eq!(rejected_fields(|pod| pod["spec"]["containers"][0]["command"] = json!(["x"])), ["spec"]);
    assert_eq!(rejected_fields(|pod| pod["spec"]["tolerations"] = json!([])), ["spec.tolerations"]);
    let add_container =
        |pod: &mut Value| pod["spec"]["containers"] = json!([pod["spec"]["containers"][0], {"name": "d"}]);
    assert!(rejected_fields(add_container).contains(&"spec.containers".to_owned()));
}

/// Controllers restrict a Pod's placement before removing its scheduling gates.
#[test]
fn gated_pod_can_only_narrow_node_selection() {
    const TERMS: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let node_affinity = |terms: &[&[&str]]| {
        let exists_expressions =
            |keys: &&[&str]| keys.iter().map(|key| json!({"key": key, "operator": "Exists"})).collect::<Value>();
        let terms: Vec<Value> =
            terms.iter().map(|keys| json!({"matchExpressions": exists_expressions(keys)})).collect();
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}})
    };
    let pod_affinity =
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "a"}]}});
    for (before, after, expected) in [
        (Value::Null, node_affinity(&[&["a"]]), vec![]),
        (node_affinity(&[&["a"]]), node_affinity(&[&["a", "b"]]), vec![]),
        (node_affinity(&[&["a"]]), node_affinity(&[&["b"]]), vec![format!("{TERMS}[0]")]),
        (node_affinity(&[&["a", "b"]]), node_affinity(&[&["a"]]), vec![format!("{TERMS}[0]")]),
        (node_affinity(&[&["a"]]), node_affinity(&[&["a"], &["b"]]), vec![TERMS.to_owned()]),
        (node_affinity(&[&["a"]]), Value::Null, vec![TERMS.to_owned()]),
        (Value::Null, pod_affinity, vec!["spec".to_owned()]),
    ] {
        for gated in [true, false] {
            let mut spec = spec_with_container(json!({}));
            if gated {
                spec["schedulingGates"] = json!([{"name": "a"}]);
            }
            spec["affinity"] = before.clone();
            let (old, _) = create_pod(spec);
            let mut new = old.clone();
            new["spec"]["affinity"] = after.clone();
            let errors: Vec<_> = validate(&new, Some(&old)).into_iter().map(|error| error.field).collect();
            assert_eq!(errors, if gated { expected.clone() } else { vec!["spec".to_owned()] }, "{before} {after}");
        }
    }
    let mut spec = spec_with_container(json!({}));
    spec["schedulingGates"] = json!([{"name": "a"}]);
    spec["nodeSelector"] = json!({"a": "b"});
    let (old, _) = create_pod(spec);
    for (selector, error_count) in [(json!({"a": "b", "c": "d"}), 0), (json!({"a": "c"}), 1), (Value::Null, 1)] {
        let mut new = old.clone();
        new["spec"]["nodeSelector"] = selector;
        let errors = validate(&new, Some(&old));
        assert_eq!(errors.len(), error_count);
        assert!(errors.iter().all(|error| error.field == "spec.nodeSelector"));
    }
}

/// If such a Pod were rejected, its status could no longer be updated.
#[test]
fn pod_stored_without_a_newer_default_can_be_updated() {
    let cpu_ref = json!({"resourceFieldRef": {"resource": "limits.cpu"}});
    let (new, _) = create_pod(spec_with_container(json!({"env": [{"name": "CPU", "valueFrom": cpu_ref}]})));
    let mut old = new.clone();
    old["spec"]["containers"][0]["env"][0]["valueFrom"] = cpu_ref;
    assert_ne!(new["spec"], old["spec"]);
    assert!(validate(&new, Some(&old)).is_empty());
}

#[test]
fn existing_violations_do_not_block_updates() {
    let old = create_pod(spec_with_container(json!({"lifecycle": {"preStop": {"sleep": {"seconds": 31}}}}))).0;
    let violation_count =
        |new: &Value, old: Option<&Value>| crate::definition::new_violations(validate, new, old).len();
    assert_eq!(violation_count(&old, None), 1);
    let mut new = old.clone();
    new["spec"]["containers"][0]["image"] = "i:2".into();
    assert_eq!(violation_count(&new, Some(&old)), 0);
    new["spec"]["hostNetwork"] = true.into();
    assert_eq!(violation_count(&new, Some(&old)), 1);
}

#[test]
fn create_resets_status_and_rejects_ephemeral_containers() {
    let mut pod = json!({"status": {"phase": "Running"}});
    prepare(&mut pod, None);
    assert_eq!(pod["status"]["phase"], "Pending");
    let mut spec = spec_with_container(json!({}));
    spec["ephemeralContainers"] = json!([{"name": "e", "image": "i"}]);
    let (mut pod, errors) = create_pod(spec);
    assert_eq!(errors, ["spec.ephemeralContainers: Forbidden: cannot be set on create"]);
    pod["metadata"]["resourceVersion"] = "1".into();
    assert!(validate(&pod, None).is_empty(), "a stored Pod may have ephemeral containers");
}
