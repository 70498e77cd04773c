use super::*;
use crate::storage::encoding::Object;
use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Pod};
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::json;
use std::any::Any;
use std::sync::LazyLock;

/// Set in the process that measures its own memory.
const CHILD_VARIABLE: &str = "DECODED_SIZE_CHILD";

fn measure(resource: &str, object: &Value) -> DecodedSize {
    static DEFINITIONS: LazyLock<Definitions> =
        LazyLock::new(|| Definitions::new(apimachinery::builtin::definitions()).unwrap());
    let key = format!("r/{resource}/cluster/default/name");
    DecodedSize::of_entry(&DEFINITIONS, key.as_bytes(), &Object::encode(object, []).bytes())
}

fn resident_bytes() -> u64 {
    // Unlike the counters in `status`, this file is exact.
    let rollup = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap();
    let line = rollup.lines().find_map(|line| line.strip_prefix("Anonymous:")).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

fn decode<T: serde::de::DeserializeOwned + 'static>(json: &str) -> Box<dyn Any> {
    Box::new(serde_json::from_str::<T>(json).unwrap())
}

fn repeated(count: usize, item: Value) -> Value {
    vec![item; count].into()
}

fn keyed(count: usize, value: &Value) -> Value {
    (0..count).map(|index| (format!("k{index}"), value.clone())).collect()
}

#[test]
fn what_the_controllers_drop_is_not_cached() {
    let (empty, large) = (json!({}), json!({"data": {"a": "x".repeat(10_000)}, "metadata": {"managedFields": [{}]}}));
    for resource in ["core/configmaps", "core/secrets", "core/events", "example.com/widgets"] {
        assert_eq!(measure(resource, &large).cached, measure(resource, &empty).cached, "{resource}");
    }
}

#[test]
fn an_http_route_is_cached_whole() {
    let route = json!({"spec": {"hostnames": ["x".repeat(10_000)]}});
    assert!(measure("gateway.networking.k8s.io/httproutes", &route).cached > 10_000);
}

#[test]
fn an_oversized_object_may_shrink_but_not_grow() {
    let size = |cached| DecodedSize { cached, ..DecodedSize::default() };
    let (large, larger) = (size(MAX_DECODED_BYTES + 1), size(MAX_DECODED_BYTES + 2));
    assert_eq!(larger.check(large).unwrap_err().code, 413);
    assert_eq!((large.check(larger), size(MAX_DECODED_BYTES).check(size(0))), (Ok(()), Ok(())));
}

#[test]
fn malformed_json_is_measured_to_its_end() {
    let json = br#" {"a" : [1, "b\"]\\", {"c": null}], "d": {}, ]}{: "#;
    for (start, end) in (0..json.len()).flat_map(|start| (start..=json.len()).map(move |end| (start, end))) {
        assert!(value_bytes(&json[start..end]) < 10_000);
    }
    assert!(value_bytes("[".repeat(1_000_000).as_bytes()) < 100_000);
    assert!(value_bytes(format!("[{}", "0,".repeat(1000)).as_bytes()) > 32_000);
}

#[test]
fn the_hosts_of_an_ingress_are_charged_with_their_index_entries() {
    let ingress = json!({"spec": {"tls": [{"hosts": repeated(1024, json!("a.example"))}]}});
    // A name takes 56 bytes, and so do its two entries in half-full nodes of the index.
    assert!(measure("networking.k8s.io/ingresses", &ingress).cached >= 1024 * (56 + 56));
}

mod long {
    use super::*;

    #[test]
    fn estimates_cover_resident_memory() {
        // Other tests allocate in this process, so the measurement runs in its own.
        if std::env::var_os(CHILD_VARIABLE).is_none() {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "storage::decoded::tests::long::estimates_cover_resident_memory"])
                .env(CHILD_VARIABLE, "1")
                .output()
                .unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(report.contains(" 1 passed"), "{report}");
            return;
        }
        let pod = |spec: Value| json!({"metadata": {"name": "p", "labels": {"app": "web"}}, "spec": spec});
        let container = json!({
            "name": "web", "image": "nginx", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "b"}],
            "resources": {"limits": {"cpu": "1"}}, "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        });
        let volumes = json!({"containers": [], "volumes": repeated(500, json!({"name": "v", "emptyDir": {}}))});
        let nested = json!({"properties": keyed(100, &json!({"properties": {"a": {"items": {}}}}))});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": nested}});
        type Decode = fn(&str) -> Box<dyn Any>;
        let shapes: [(&str, Decode, Value); 9] = [
            ("core/pods", decode::<Pod>, pod(json!({"containers": [container], "volumes": [{"name": "v"}]}))),
            ("core/pods", decode::<Pod>, pod(json!({"containers": repeated(250, json!({"name": "c"}))}))),
            ("core/pods", decode::<Pod>, pod(json!({"containers": repeated(250, container)}))),
            ("apps/replicasets", decode::<ReplicaSet>, json!({"spec": {"selector": {}, "template": pod(volumes)}})),
            (
                "apps/controllerrevisions",
                decode::<ControllerRevision>,
                json!({"data": repeated(500, json!({"a": [0]}))}),
            ),
            ("core/configmaps", decode::<ConfigMap>, json!({"data": keyed(2000, &json!("\\\""))})),
            (
                "core/endpoints",
                decode::<Endpoints>,
                json!({"subsets": repeated(500, json!({"addresses": [{"ip": "a"}]}))}),
            ),
            (
                "rbac.authorization.k8s.io/clusterroles",
                decode::<ClusterRole>,
                json!({"rules": repeated(500, json!({"verbs": ["get"], "resources": ["a"]}))}),
            ),
            (
                "apiextensions.k8s.io/customresourcedefinitions",
                decode::<CustomResourceDefinition>,
                json!({"spec": {"versions": [version]}}),
            ),
        ];
        let mut cases = Vec::new();
        for (resource, decode_typed, object) in &shapes {
            let size = measure(resource, object);
            cases.push((format!("typed {resource}"), *decode_typed, object.to_string(), size.cached + size.trimmed));
            cases.push((format!("{resource} as a Value"), decode::<Value>, object.to_string(), size.value));
        }
        let (mut retained, mut ratios) = (Vec::with_capacity(1 << 16), Vec::new());
        for (name, decode, json, estimate) in &cases {
            let copies = (6 << 20) / estimate + 1;
            // The first copies fill the memory that the allocator already has.
            retained.extend((0..copies).map(|_| decode(json)));
            let before = resident_bytes();
            retained.extend((0..copies).map(|_| decode(json)));
            ratios.push((name, (estimate * copies) as f64 / (resident_bytes() - before) as f64));
        }
        assert!(ratios.iter().all(|(_, ratio)| (0.9..2.0).contains(ratio)), "estimate / resident: {ratios:#?}");
    }
}
