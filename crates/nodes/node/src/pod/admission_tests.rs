//! Tests which Pods and resizes a node admits, and how it totals a Pod's resources.

use super::admission::{admit, admit_resize};
use super::resources::{CgroupLimits, cgroup_limits, pod_cgroup_limits};
use super::tests::pod;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

fn node() -> Node {
    let status = json!({"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "3", "example.com/gpu": "1"}});
    test_support::from_value(json!({"metadata": {"name": "n", "labels": {"cores": "2"}}, "status": status})).unwrap()
}

fn requesting(resource: &str, amount: &str) -> Value {
    json!({"containers": [{"name": "c", "resources": {"requests": {resource: amount}}}]})
}

#[test]
fn pods_that_do_not_fit_are_rejected() {
    let host_port = |host_ip: &str, protocol: &str| {
        let port = json!({"containerPort": 1, "hostPort": 80, "hostIP": host_ip, "protocol": protocol});
        json!({"containers": [{"name": "c", "ports": [port]}]})
    };
    let affinity = |operator: &str| {
        let terms = json!([{"matchExpressions": [{"key": "cores", "operator": operator, "values": ["1"]}]}]);
        let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        json!({"affinity": {"nodeAffinity": required}})
    };
    let running = [requesting("cpu", "1500m"), host_port("127.0.0.1", "TCP")].map(|spec| pod(spec).into());
    for (spec, expected_reason) in [
        (requesting("cpu", "500m"), None),
        (requesting("cpu", "501m"), Some("OutOfcpu")),
        (requesting("memory", "2Gi"), Some("OutOfmemory")),
        (requesting("example.com/gpu", "2"), Some("OutOfexample.com/gpu")),
        (host_port("127.0.0.1", "TCP"), Some("NodePorts")),
        (host_port("0.0.0.0", "TCP"), Some("NodePorts")),
        (host_port("10.244.0.1", "TCP"), None),
        (host_port("", "UDP"), None),
        (json!({"nodeSelector": {"cores": "4"}}), Some("NodeAffinity")),
        (affinity("Gt"), None),
        (affinity("NotIn"), None),
        (affinity("In"), Some("NodeAffinity")),
        (json!({"os": {"name": "windows"}}), Some("PodOSNotSupported")),
    ] {
        let reason = admit(&pod(spec.clone()), &running, &node()).err().map(|refusal| refusal.reason);
        assert_eq!(reason.as_deref(), expected_reason, "{spec}");
    }
    let three_pods = [(); 3].map(|()| running[1].clone());
    assert_eq!(admit(&pod(json!({})), &three_pods, &node()).unwrap_err().reason, "OutOfpods");
}

#[test]
fn resizes_that_do_not_fit_are_deferred_or_infeasible() {
    let running = [pod(requesting("cpu", "1")).into()];
    for (cpu, expected_reason) in [("1", None), ("2", Some("Deferred")), ("3", Some("Infeasible"))] {
        let refusal = admit_resize(&pod(requesting("cpu", cpu)), &running, &node()).err();
        assert_eq!(refusal.map(|refusal| refusal.reason).as_deref(), expected_reason);
    }
}

#[test]
fn the_pod_cgroup_covers_the_peak_of_its_containers() {
    let resources = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
    let mut spec = json!({
        "overhead": {"cpu": "500m"},
        "initContainers": [
            {"name": "sidecar", "restartPolicy": "Always", "resources": resources("500m")},
            {"name": "init", "resources": resources("2")},
        ],
        "containers": [{"name": "app", "resources": resources("1")}],
    });
    let three_cpus = CgroupLimits { cpu_shares: 3072, cpu_quota: Some(300_000), memory_bytes: None };
    assert_eq!(pod_cgroup_limits(&pod(spec.clone())), three_cpus);

    spec["resources"] = json!({"limits": {"memory": "1Mi"}});
    let pod = pod(spec);
    assert_eq!(pod_cgroup_limits(&pod).memory_bytes, Some(1 << 20));
    assert_eq!(cgroup_limits(&pod, &pod.spec.as_ref().unwrap().containers[0]).memory_bytes, Some(1 << 20));
}
