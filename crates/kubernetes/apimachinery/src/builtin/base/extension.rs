//! Bootstrap objects for API aggregation: the authentication ConfigMap and the local APIServices.

use super::role::{Grant, role};
use serde_json::{Value, json};

const NAMESPACE: &str = "kube-system";
/// The ConfigMap from which extension API servers learn how to authenticate proxied requests.
const AUTHENTICATION_CONFIG_MAP: &str = "extension-apiserver-authentication";
/// Common name of the API server's client certificate for proxied requests.
pub const FRONT_PROXY: &str = "front-proxy-client";

/// Upstream's discovery priorities: `(group, group priority, version, version priority)`.
const PRIORITIES: [(&str, i64, &str, i64); 21] = [
    ("", 18_000, "v1", 1),
    ("apps", 17_800, "v1", 15),
    ("events.k8s.io", 17_750, "v1", 15),
    ("authentication.k8s.io", 17_700, "v1", 15),
    ("authorization.k8s.io", 17_600, "v1", 15),
    ("autoscaling", 17_500, "v2", 30),
    ("autoscaling", 17_500, "v1", 15),
    ("batch", 17_400, "v1", 15),
    ("certificates.k8s.io", 17_300, "v1", 15),
    ("networking.k8s.io", 17_200, "v1", 15),
    ("policy", 17_100, "v1", 15),
    ("rbac.authorization.k8s.io", 17_000, "v1", 15),
    ("storage.k8s.io", 16_800, "v1", 15),
    ("admissionregistration.k8s.io", 16_700, "v1", 15),
    ("apiextensions.k8s.io", 16_700, "v1", 15),
    ("scheduling.k8s.io", 16_600, "v1", 15),
    ("coordination.k8s.io", 16_500, "v1", 15),
    ("node.k8s.io", 16_300, "v1", 15),
    ("discovery.k8s.io", 16_200, "v1", 15),
    ("resource.k8s.io", 16_100, "v1", 15),
    ("flowcontrol.apiserver.k8s.io", 16_100, "v1", 21),
];

/// `ca_pem` is the CA that signs the front proxy client certificate.
pub(super) fn objects(ca_pem: &str) -> Vec<Value> {
    let read_grant = Grant::NamedResources {
        verbs: "get list watch",
        groups: "core",
        resources: "configmaps",
        names: AUTHENTICATION_CONFIG_MAP,
    };
    let mut objects = vec![
        role(NAMESPACE, "extension-apiserver-authentication-reader", [read_grant]),
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": AUTHENTICATION_CONFIG_MAP, "namespace": NAMESPACE},
            "data": {
                // The API server fills in each cluster's own client CA.
                "client-ca-file": "",
                "requestheader-allowed-names": json!([FRONT_PROXY]).to_string(),
                "requestheader-client-ca-file": ca_pem,
                "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
                "requestheader-group-headers": r#"["X-Remote-Group"]"#,
                "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
                "requestheader-username-headers": r#"["X-Remote-User"]"#,
            },
        }),
    ];
    objects.extend(PRIORITIES.map(|(group, group_priority, version, version_priority)| {
        local_api_service(group, group_priority, version, version_priority)
    }));
    objects
}

fn local_api_service(group: &str, group_priority: i64, version: &str, version_priority: i64) -> Value {
    let mut service = json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": {
            "name": format!("{version}.{group}"),
            "labels": {"kube-aggregator.kubernetes.io/automanaged": "onstart"},
        },
        "spec": {"version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority},
        "status": {"conditions": [{
            "type": "Available", "status": "True", "reason": "Local",
            "message": "Local APIServices are always available",
        }]},
    });
    if !group.is_empty() {
        service["spec"]["group"] = group.into();
    }
    service
}
