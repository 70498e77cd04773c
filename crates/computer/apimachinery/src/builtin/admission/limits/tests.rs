use super::*;
use std::slice::from_ref;

fn range(limits: Value) -> Value {
    json!({"spec": {"limits": limits}})
}

fn pod(containers: Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": containers}})
}

#[test]
fn containers_get_what_they_do_not_say() {
    let limits = json!([
        {"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"}, "defaultRequest": {"cpu": "100m"}},
        {"type": "Pod", "max": {"cpu": "4"}},
    ]);
    let mut given = json!({"metadata": {"name": "p"}, "spec": {
        "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}}],
        "initContainers": [{"name": "i", "resources": {"requests": {"cpu": "1"}}}],
    }});
    complete(&mut given, &[range(limits)]);
    let spec = &given["spec"];
    assert_eq!(
        spec["containers"][0]["resources"],
        json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m", "memory": "1Gi"}})
    );
    assert_eq!(
        spec["containers"][1]["resources"],
        json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1", "memory": "1Gi"}})
    );
    assert_eq!(
        given["metadata"]["annotations"][ANNOTATION],
        "LimitRanger plugin set: cpu request for container a; cpu, memory limit for container a; \
         memory limit for container b; cpu, memory limit for init container i"
    );
    let mut untouched = pod(json!([{"name": "a"}]));
    let before = untouched.clone();
    complete(&mut untouched, &[range(json!([{"type": "Pod", "max": {"cpu": "4"}}]))]);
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
fn bounds_of_containers_and_pods_in_upstreams_words() {
    let one = |request, limit| json!([container("a", request, limit)]);
    let two = json!([container("a", Some("1"), Some("2")), container("b", Some("1"), Some("2"))]);
    let ratio = |wanted: &str| json!({"type": "Container", "maxLimitRequestRatio": {"cpu": wanted}});
    let (least, most) =
        (json!({"type": "Container", "min": {"cpu": "1"}}), json!({"type": "Container", "max": {"cpu": "1"}}));
    // (limit, containers, what is wrong)
    let table = [
        (least.clone(), one(Some("1"), Some("1")), ""),
        (least.clone(), one(None, None), "minimum cpu usage per Container is 1.  No request is specified"),
        (least.clone(), one(Some("500m"), None), "minimum cpu usage per Container is 1, but request is 500m"),
        (least, one(Some("1"), Some("999m")), "minimum cpu usage per Container is 1, but limit is 999m"),
        (most.clone(), one(Some("1"), Some("1")), ""),
        (most.clone(), one(Some("1"), None), "maximum cpu usage per Container is 1.  No limit is specified"),
        (most.clone(), one(None, Some("1001m")), "maximum cpu usage per Container is 1, but limit is 1001m"),
        (most, one(Some("2"), Some("1")), "maximum cpu usage per Container is 1, but request is 2"),
        (ratio("2"), one(Some("1"), Some("2")), ""),
        (
            ratio("2"),
            one(Some("1"), Some("3")),
            "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
        ),
        (
            ratio("2"),
            one(None, Some("3")),
            "cpu max limit to request ratio per Container is 2, but no request is specified or request is 0",
        ),
        (
            ratio("2"),
            one(Some("1"), None),
            "cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0",
        ),
        (json!({"type": "Pod", "max": {"cpu": "4"}}), two.clone(), ""),
        (json!({"type": "Pod", "max": {"cpu": "3"}}), two.clone(), "maximum cpu usage per Pod is 3, but limit is 4"),
        (json!({"type": "Pod", "min": {"cpu": "3"}}), two, "minimum cpu usage per Pod is 3, but request is 2"),
    ];
    for (limit, containers, expected) in table {
        let checked = check_pod(&pod(containers.clone()), None, &[range(json!([limit]))]);
        assert_eq!(checked.err().unwrap_or_default(), expected, "{limit} {containers}");
    }
}

#[test]
fn several_wrongs_are_one_error() {
    let limits = range(json!([{"type": "Container", "min": {"cpu": "1", "memory": "1Gi"}}]));
    let containers = json!([{"name": "a"}, {"name": "b"}]);
    let why = check_pod(&pod(containers), None, &[limits]).unwrap_err();
    let of = |resource, amount| format!("minimum {resource} usage per Container is {amount}.  No request is specified");
    assert_eq!(why, format!("[{}, {}]", of("cpu", "1"), of("memory", "1Gi")));
}

#[test]
fn what_stays_is_not_asked_again() {
    let limits = range(json!([{"type": "Container", "max": {"cpu": "1"}}, {"type": "Pod", "max": {"cpu": "3"}}]));
    let of = |a: &str, b: &str| pod(json!([container("a", Some(a), Some(a)), container("b", Some(b), Some(b))]));
    let old = of("2", "1");
    assert!(check_pod(&old, None, from_ref(&limits)).is_err());
    assert_eq!(check_pod(&of("2", "500m"), Some(&old), from_ref(&limits)), Ok(()));
    let why = check_pod(&of("3", "1"), Some(&old), from_ref(&limits)).unwrap_err();
    assert_eq!(
        why,
        "[maximum cpu usage per Container is 1, but limit is 3, maximum cpu usage per Pod is 3, but limit is 4]"
    );
}

#[test]
fn claims_have_bounds_too() {
    let limits =
        range(json!([{"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}}]));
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
fn init_containers_run_before_the_others() {
    let spec = json!({
        "containers": [container("a", Some("1"), None), container("b", Some("1"), None)],
        "initContainers": [
            container("first", Some("3"), None),
            {"name": "sidecar", "restartPolicy": "Always", "resources": {"requests": {"cpu": "500m"}}},
            container("last", Some("2"), None),
        ],
    });
    // First alone: 3. Last beside the sidecar: 2.5. All that stay: 2.5.
    assert_eq!(of_pod(&spec, "requests")["cpu"], Quantity::parse("3").unwrap());
    let mut whole = spec;
    whole["resources"] = json!({"requests": {"cpu": "4", "example.com/gpu": "1"}});
    let total = of_pod(&whole, "requests");
    assert_eq!(total["cpu"], Quantity::parse("4").unwrap());
    assert!(!total.contains_key("example.com/gpu"));
}
