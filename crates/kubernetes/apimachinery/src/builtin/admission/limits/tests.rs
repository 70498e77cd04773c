//! Tests of LimitRange admission: default resources and their bounds.

use super::*;
use std::slice::from_ref;

fn limit_range(limits: Value) -> Value {
    json!({"spec": {"limits": limits}})
}

fn pod(containers: Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": containers}})
}

#[test]
fn applies_default_requests_and_limits() {
    let limits = json!([
        {"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"}, "defaultRequest": {"cpu": "100m"}},
        {"type": "Pod", "max": {"cpu": "4"}},
    ]);
    let mut admitted = json!({"metadata": {"name": "p"}, "spec": {
        "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}}],
        "initContainers": [{"name": "i", "resources": {"requests": {"cpu": "1"}}}],
    }});
    mutate(&mut admitted, &[limit_range(limits)]);
    let spec = &admitted["spec"];
    assert_eq!(
        spec["containers"][0]["resources"],
        json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m", "memory": "1Gi"}})
    );
    assert_eq!(
        spec["containers"][1]["resources"],
        json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1", "memory": "1Gi"}})
    );
    assert_eq!(
        admitted["metadata"]["annotations"][LIMIT_RANGER_ANNOTATION],
        "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; \
         memory limit for container b; cpu, memory limit for init container i"
    );
    let mut untouched = pod(json!([{"name": "a"}]));
    let before = untouched.clone();
    mutate(&mut untouched, &[limit_range(json!([{"type": "Pod", "max": {"cpu": "4"}}]))]);
    assert_eq!(untouched, before);
}

/// A container with a request and a limit of cpu.
fn container(name: &str, request: Option<&str>, limit: Option<&str>) -> Value {
    let mut container = json!({"name": name, "resources": {}});
    for (field, amount) in [("requests", request), ("limits", limit)] {
        if let Some(amount) = amount {
            container["resources"][field] = json!({"cpu": amount});
        }
    }
    container
}

#[test]
fn bound_errors_match_upstream() {
    let one_container = |request, limit| json!([container("a", request, limit)]);
    let two_containers = json!([container("a", Some("1"), Some("2")), container("b", Some("1"), Some("2"))]);
    let ratio = |target: &str| json!({"type": "Container", "maxLimitRequestRatio": {"cpu": target}});
    let (min, max) =
        (json!({"type": "Container", "min": {"cpu": "1"}}), json!({"type": "Container", "max": {"cpu": "1"}}));
    // (limit, containers, expected error)
    let table = [
        (min.clone(), one_container(Some("1"), Some("1")), ""),
        (min.clone(), one_container(None, None), "minimum cpu usage per Container is 1.  No request is specified"),
        (min.clone(), one_container(Some("500m"), None), "minimum cpu usage per Container is 1, but request is 500m"),
        (min, one_container(Some("1"), Some("999m")), "minimum cpu usage per Container is 1, but limit is 999m"),
        (max.clone(), one_container(Some("1"), Some("1")), ""),
        (max.clone(), one_container(Some("1"), None), "maximum cpu usage per Container is 1.  No limit is specified"),
        (max.clone(), one_container(None, Some("1001m")), "maximum cpu usage per Container is 1, but limit is 1001m"),
        (max, one_container(Some("2"), Some("1")), "maximum cpu usage per Container is 1, but request is 2"),
        (ratio("2"), one_container(Some("1"), Some("2")), ""),
        (
            ratio("2"),
            one_container(Some("1"), Some("3")),
            "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
        ),
        (
            ratio("2"),
            one_container(None, Some("3")),
            "cpu max limit to request ratio per Container is 2, but no request is specified or request is 0",
        ),
        (
            ratio("2"),
            one_container(Some("1"), None),
            "cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0",
        ),
        (json!({"type": "Pod", "max": {"cpu": "4"}}), two_containers.clone(), ""),
        (
            json!({"type": "Pod", "max": {"cpu": "3"}}),
            two_containers.clone(),
            "maximum cpu usage per Pod is 3, but limit is 4",
        ),
        (
            json!({"type": "Pod", "min": {"cpu": "3"}}),
            two_containers,
            "minimum cpu usage per Pod is 3, but request is 2",
        ),
    ];
    for (limit, containers, expected) in table {
        let result = check_pod(&pod(containers.clone()), None, &[limit_range(json!([limit]))]);
        assert_eq!(result.err().unwrap_or_default(), expected, "{limit} {containers}");
    }
}

#[test]
fn aggregates_multiple_errors() {
    let limits = limit_range(json!([{"type": "Container", "min": {"cpu": "1", "memory": "1Gi"}}]));
    let containers = json!([{"name": "a"}, {"name": "b"}]);
    let message = check_pod(&pod(containers), None, &[limits]).unwrap_err();
    let missing_request_error =
        |resource, amount| format!("minimum {resource} usage per Container is {amount}.  No request is specified");
    assert_eq!(message, format!("[{}, {}]", missing_request_error("cpu", "1"), missing_request_error("memory", "1Gi")));
}

#[test]
fn skips_unchanged_resources_on_resize() {
    let limits = limit_range(json!([{"type": "Container", "max": {"cpu": "1"}}, {"type": "Pod", "max": {"cpu": "3"}}]));
    let pod_with_cpu =
        |a: &str, b: &str| pod(json!([container("a", Some(a), Some(a)), container("b", Some(b), Some(b))]));
    let old = pod_with_cpu("2", "1");
    assert_eq!(
        check_pod(&old, None, from_ref(&limits)).unwrap_err(),
        "maximum cpu usage per Container is 1, but limit is 2"
    );
    assert_eq!(check_pod(&pod_with_cpu("2", "500m"), Some(&old), from_ref(&limits)), Ok(()));
    let message = check_pod(&pod_with_cpu("3", "1"), Some(&old), from_ref(&limits)).unwrap_err();
    assert_eq!(
        message,
        "[maximum cpu usage per Container is 1, but limit is 3, maximum cpu usage per Pod is 3, but limit is 4]"
    );
}

#[test]
fn enforces_claim_bounds() {
    let limits =
        limit_range(json!([{"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}]));
    let claim = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    let check = |new: &str, old: Option<&str>| {
        check_claim(&claim(new), old.map(claim).as_ref(), from_ref(&limits)).err().unwrap_or_default()
    };
    assert_eq!(check("1Gi", None), "");
    assert_eq!(check("2Gi", None), "");
    assert_eq!(check("512Mi", None), "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 512Mi");
    assert_eq!(check("3Gi", None), "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi");
    assert_eq!(check("3Gi", Some("3Gi")), "");
    assert!(!check("4Gi", Some("3Gi")).is_empty());
}

#[test]
fn pod_total_accounts_for_init_containers() {
    let spec = json!({
        "containers": [container("a", Some("1"), None), container("b", Some("1"), None)],
        "initContainers": [
            container("first", Some("3"), None),
            {"name": "sidecar", "restartPolicy": "Always", "resources": {"requests": {"cpu": "500m"}}},
            container("last", Some("2"), None),
        ],
    });
    // `first` needs 3, `last` plus the sidecar 2.5, and the app containers plus the sidecar 2.5.
    assert_eq!(pod_totals(&spec, "requests")["cpu"], Quantity::parse("3").unwrap());
    let mut pod_level = spec;
    pod_level["resources"] = json!({"requests": {"cpu": "4", "example.com/gpu": "1"}});
    let total = pod_totals(&pod_level, "requests");
    assert_eq!(total["cpu"], Quantity::parse("4").unwrap());
    assert!(!total.contains_key("example.com/gpu"));
}
