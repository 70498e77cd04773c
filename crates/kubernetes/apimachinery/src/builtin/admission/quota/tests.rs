//! Tests of ResourceQuota usage, scopes and enforcement.

use super::*;

fn kind(name: &str) -> GroupResource {
    let (resource, group) = name.split_once('.').unwrap_or((name, ""));
    GroupResource { group: group.into(), resource: resource.into() }
}

fn quota(hard: Value, used: Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}]}})
}

/// Returns the object's usage of all resources.
fn usage_of(resource: &str, object: &Value) -> Value {
    to_json(usage::compute(&kind(resource), object))
}

#[test]
fn computes_usage_by_kind() {
    let mut with_overhead = pod(json!({"cpu": "1", "memory": "1Gi", "example.com/gpu": "2"}), json!({"cpu": "2"}));
    with_overhead["spec"]["overhead"] = json!({"cpu": "100m", "memory": "1Gi"});
    let ports = json!([{"port": 1}, {"port": 2, "nodePort": 30000}]);
    let claim = json!({"spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "1Gi"}}}});
    let mut shrinking = claim.clone();
    shrinking["status"] = json!({"allocatedResources": {"storage": "2Gi"}});
    let devices = json!({"spec": {"devices": {"requests": [
        {"name": "a", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2}},
        {"name": "b", "firstAvailable": [
            {"deviceClassName": "gpu", "count": 1}, {"deviceClassName": "gpu", "count": 3},
            {"deviceClassName": "npu", "allocationMode": "All"},
        ]},
    ]}}});
    let table = [
        ("secrets", json!({}), json!({"count/secrets": "1", "secrets": "1"})),
        ("deployments.apps", json!({}), json!({"count/deployments.apps": "1"})),
        ("widgets.example.com", json!({}), json!({"count/widgets.example.com": "1"})),
        ("pods", json!({"status": {"phase": "Succeeded"}}), json!({"count/pods": "1"})),
        (
            "pods",
            with_overhead,
            json!({
                "count/pods": "1", "pods": "1", "cpu": "1100m", "requests.cpu": "1100m", "limits.cpu": "2100m",
                "memory": "2Gi", "requests.memory": "2Gi", "requests.example.com/gpu": "2",
            }),
        ),
        (
            "services",
            json!({"spec": {"type": "ClusterIP", "ports": ports}}),
            json!({"count/services": "1", "services": "1", "services.loadbalancers": "0", "services.nodeports": "0"}),
        ),
        (
            "services",
            json!({"spec": {"type": "LoadBalancer", "ports": ports}}),
            json!({"count/services": "1", "services": "1", "services.loadbalancers": "1", "services.nodeports": "2"}),
        ),
        (
            "services",
            json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports}}),
            json!({"count/services": "1", "services": "1", "services.loadbalancers": "1", "services.nodeports": "1"}),
        ),
        (
            "persistentvolumeclaims",
            shrinking,
            json!({
                "count/persistentvolumeclaims": "1", "persistentvolumeclaims": "1", "requests.storage": "2Gi",
                "fast.storageclass.storage.k8s.io/persistentvolumeclaims": "1",
                "fast.storageclass.storage.k8s.io/requests.storage": "2Gi",
            }),
        ),
        (
            "resourceclaims.resource.k8s.io",
            devices,
            json!({
                "count/resourceclaims.resource.k8s.io": "1", "gpu.deviceclass.resource.k8s.io/devices": "5",
                "npu.deviceclass.resource.k8s.io/devices": "32",
            }),
        ),
    ];
    for (resource, object, expected) in table {
        assert_eq!(usage_of(resource, &object), expected, "{resource} {object}");
    }
    assert!(!is_tracked(&kind("events")) && !is_tracked(&kind("events.events.k8s.io")) && is_tracked(&kind("pods")));
}

#[test]
fn exceeded_quota_error_matches_upstream() {
    let pods = kind("pods");
    let with_limits =
        quota(json!({"pods": "2", "requests.cpu": "1", "secrets": "9"}), json!({"pods": "1", "requests.cpu": "500m"}));
    let fitting_pod = pod(json!({"cpu": "500m"}), json!({}));
    let used = charge(&with_limits, &pods, None, Some(&fitting_pod)).unwrap();
    assert_eq!(used, Some(json!({"pods": "2", "requests.cpu": "1"})));
    let oversized_pod = pod(json!({"cpu": "501m"}), json!({}));
    assert_eq!(
        charge(&with_limits, &pods, None, Some(&oversized_pod)).unwrap_err(),
        "exceeded quota: q, requested: requests.cpu=501m, used: requests.cpu=500m, limited: requests.cpu=1"
    );
    let exhausted = quota(json!({"pods": "2", "requests.cpu": "1"}), json!({"pods": "2", "requests.cpu": "1"}));
    assert_eq!(
        charge(&exhausted, &pods, None, Some(&fitting_pod)).unwrap_err(),
        "exceeded quota: q, requested: pods=1,requests.cpu=500m, used: pods=2,requests.cpu=1, \
         limited: pods=2,requests.cpu=1"
    );
    assert_eq!(charge(&with_limits, &kind("configmaps"), None, Some(&json!({}))), Ok(None));
}

#[test]
fn deletion_and_shrinking_release_usage() {
    let pods = kind("pods");
    // Usage exceeds the quota because the quota was lowered.
    let exhausted = quota(json!({"pods": "1", "requests.cpu": "1"}), json!({"pods": "3", "requests.cpu": "3"}));
    let running = pod(json!({"cpu": "1"}), json!({}));
    let mut terminated = running.clone();
    terminated["status"] = json!({"phase": "Failed"});
    let reduced_usage = Some(json!({"pods": "2", "requests.cpu": "2"}));
    assert_eq!(charge(&exhausted, &pods, Some(&running), None), Ok(reduced_usage.clone()));
    assert_eq!(charge(&exhausted, &pods, Some(&running), Some(&terminated)), Ok(reduced_usage));
    assert_eq!(charge(&exhausted, &pods, Some(&terminated), None), Ok(None));
    assert!(update_affects_usage(&pods, &running, &terminated) && !update_affects_usage(&pods, &running, &running));
    assert!(!update_affects_usage(&kind("configmaps"), &json!({"data": {"a": "b"}}), &json!({})));
    let shrunk = pod(json!({"cpu": "500m"}), json!({}));
    let expected = Ok(Some(json!({"pods": "3", "requests.cpu": "2500m"})));
    assert_eq!(charge(&exhausted, &pods, Some(&running), Some(&shrunk)), expected);
    assert!(
        charge(&exhausted, &pods, Some(&shrunk), Some(&running))
            .unwrap_err()
            .starts_with("exceeded quota: q, requested: requests.cpu=500m")
    );
}

#[test]
fn containers_must_specify_limited_resources() {
    let with_limits = quota(json!({"requests.cpu": "1", "limits.memory": "1Gi"}), json!({}));
    let unspecified = json!({"spec": {
        "containers": [{"name": "b"}, {"name": "a", "resources": {"requests": {"cpu": "1"}}}],
        "initContainers": [{"name": "i", "resources": {"limits": {"memory": "1Gi"}}}],
    }});
    assert_eq!(
        charge(&with_limits, &kind("pods"), None, Some(&unspecified)).unwrap_err(),
        "failed quota: q: must specify limits.memory for: a,b; requests.cpu for: b,i"
    );
    let mut pod_level = unspecified;
    pod_level["spec"]["resources"] = json!({"requests": {"cpu": "1"}, "limits": {"memory": "1Gi"}});
    assert!(charge(&with_limits, &kind("pods"), None, Some(&pod_level)).is_ok());
    let storage = quota(json!({"requests.ephemeral-storage": "1Gi"}), json!({}));
    let pod = json!({"spec": {"containers": [{"name": "a"}]}});
    assert!(charge(&storage, &kind("pods"), None, Some(&pod)).is_ok());
}

#[test]
fn matches_scopes() {
    let requests = json!({"cpu": "1"});
    let with_deadline = json!({"activeDeadlineSeconds": 1, "containers": []});
    let burstable = pod(requests, json!({}))["spec"].clone();
    let cross_namespace = json!({"affinity": {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "podAffinityTerm": {"namespaceSelector": {}}},
    ]}}});
    let high_priority = json!({"priorityClassName": "high"});
    let plain = json!({});
    let scope = |name: &str| json!({"scopes": [name]});
    let select = |name: &str, operator: &str, values: &[&str]| {
        let selector = json!({"scopeName": name, "operator": operator, "values": values});
        json!({"scopeSelector": {"matchExpressions": [selector]}})
    };
    // (quota, matching Pod, non-matching Pod)
    let table = [
        (scope("Terminating"), &with_deadline, &plain),
        (scope("NotTerminating"), &plain, &with_deadline),
        (scope("BestEffort"), &plain, &burstable),
        (scope("NotBestEffort"), &burstable, &plain),
        (scope("CrossNamespacePodAffinity"), &cross_namespace, &plain),
        (scope("PriorityClass"), &high_priority, &plain),
        (select("PriorityClass", "In", &["high", "low"]), &high_priority, &plain),
        (select("PriorityClass", "NotIn", &["high"]), &plain, &high_priority),
        (select("PriorityClass", "DoesNotExist", &[]), &plain, &high_priority),
    ];
    for (spec, covered, other) in table {
        let covers = |pod: &Value| scopes::is_in_scope(&spec, &kind("pods"), &json!({ "spec": pod }));
        assert!(covers(covered) && !covers(other), "{spec}");
        assert!(!scopes::is_in_scope(&spec, &kind("secrets"), &json!({})), "only Pods are in {spec}");
    }
    let fast = json!({"spec": {"volumeAttributesClassName": "fast"}});
    let modifying = json!({"status": {"modifyVolumeStatus": {"targetVolumeAttributesClassName": "fast"}}});
    let attributes = select("VolumeAttributesClass", "In", &["fast"]);
    for (claim, covered) in [(fast, true), (modifying, true), (json!({}), false)] {
        assert_eq!(scopes::is_in_scope(&attributes, &kind("persistentvolumeclaims"), &claim), covered, "{claim}");
    }
    let both = json!({"scopes": ["Terminating", "BestEffort"]});
    assert!(scopes::is_in_scope(&both, &kind("pods"), &json!({ "spec": with_deadline })));
    assert!(!scopes::is_in_scope(&both, &kind("pods"), &json!({"spec": {}})));
    // A Pod is charged when it enters a scope and released when it leaves.
    let mut scoped = quota(json!({"pods": "1"}), json!({"pods": "0"}));
    scoped["spec"]["scopes"] = json!(["Terminating"]);
    let (plain, with_deadline) = (json!({"spec": {}}), json!({ "spec": with_deadline }));
    assert!(update_affects_usage(&kind("pods"), &plain, &with_deadline));
    let used = |count: &str| Ok(Some(json!({"pods": count})));
    assert_eq!(charge(&scoped, &kind("pods"), Some(&plain), Some(&with_deadline)), used("1"));
    scoped["status"]["used"]["pods"] = "1".into();
    assert_eq!(charge(&scoped, &kind("pods"), Some(&with_deadline), Some(&plain)), used("0"));
}

#[test]
fn recount_replaces_stale_usage() {
    let hard = json!({
        "pods": "9", "requests.example.com/gpu": "1", "count/widgets.example.com": "5", "services.nodeports": "1",
        "fast.storageclass.storage.k8s.io/requests.storage": "1", "gpu.deviceclass.resource.k8s.io/devices": "1",
        "count/deployments.apps": "5", "secrets": "3",
    });
    let with_limits = quota(hard.clone(), json!({"pods": "77"}));
    let kinds: Vec<String> = tracked_kinds(&with_limits).iter().map(ToString::to_string).collect();
    let expected = [
        "persistentvolumeclaims",
        "pods",
        "secrets",
        "services",
        "deployments.apps",
        "widgets.example.com",
        "resourceclaims.resource.k8s.io",
    ];
    assert_eq!(kinds, expected);
    let mut count = UsageCounter::new(&with_limits);
    count.add(&kind("pods"), &json!({}));
    count.add(&kind("pods"), &json!({"status": {"phase": "Failed"}}));
    count.add(&kind("secrets"), &json!({}));
    let status = count.status();
    assert_eq!(status["hard"], hard);
    assert_eq!((&status["used"]["pods"], &status["used"]["secrets"]), (&json!("1"), &json!("1")));
    assert_eq!(
        status["used"].as_object().unwrap().len(),
        hard.as_object().unwrap().len(),
        "unused resources are reported as 0"
    );
}
