//! The kinds of objects with which the request rates are measured. Each object has the same payload.

use super::PAYLOAD_BYTES;
use clap::ValueEnum;
use serde_json::{Value, json};

pub(super) const CUSTOM_GROUP: &str = "benchmark.example.com";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ObjectKind {
    ConfigMaps,
    /// Pods of a typical web server, which no scheduler binds
    Pods,
    /// A custom resource with a structural schema, defaults and a CEL rule
    CustomResources,
}

impl ObjectKind {
    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::ConfigMaps => "configmaps",
            Self::Pods => "pods",
            Self::CustomResources => "widgets",
        }
    }

    pub(super) fn collection(self, namespace: &str) -> String {
        match self {
            Self::ConfigMaps | Self::Pods => format!("/api/v1/namespaces/{namespace}/{}", self.plural()),
            Self::CustomResources => format!("/apis/{CUSTOM_GROUP}/v1/namespaces/{namespace}/{}", self.plural()),
        }
    }

    /// Returns an object. Those with the same metadata and another `write_number` differ in a mutable field.
    pub(super) fn object(self, mut metadata: Value, write_number: usize) -> Value {
        let (payload, write) = ("x".repeat(PAYLOAD_BYTES), write_number.to_string());
        match self {
            Self::ConfigMaps => {
                let data = json!({"payload": payload, "write": write});
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
            }
            Self::Pods => {
                metadata["annotations"] = json!({"write": write});
                let container = json!({
                    "name": "main", "image": "registry.test/app:1",
                    "env": [{"name": "PAYLOAD", "value": payload}],
                    "ports": [{"name": "http", "containerPort": 8080}],
                    "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
                    "readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}},
                });
                // kube-apiserver runs without a scheduler, so the other server's must not write to the Pods either.
                let spec = json!({"schedulerName": "none", "containers": [container]});
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
            }
            Self::CustomResources => {
                let ports = [json!({"name": "http", "port": 8080}), json!({"name": "metrics", "port": 9090})];
                let spec = json!({"payload": payload, "write": write, "maxReplicas": 3, "ports": ports});
                json!({"apiVersion": format!("{CUSTOM_GROUP}/v1"), "kind": "Widget", "metadata": metadata, "spec": spec})
            }
        }
    }
}

/// Returns the CRD of [`ObjectKind::CustomResources`].
pub(super) fn custom_resource_definition() -> Value {
    let port = json!({
        "type": "object", "required": ["name", "port"],
        "properties": {
            "name": {"type": "string", "maxLength": 63, "pattern": "^[a-z]+$"},
            "port": {"type": "integer", "minimum": 1, "maximum": 65_535},
            "protocol": {"type": "string", "enum": ["TCP", "UDP"], "default": "TCP"},
        },
    });
    let spec = json!({
        "type": "object", "required": ["maxReplicas"],
        "x-kubernetes-validations": [{"rule": "self.minReplicas <= self.maxReplicas"}],
        "properties": {
            "payload": {"type": "string"}, "write": {"type": "string"},
            "minReplicas": {"type": "integer", "default": 1}, "maxReplicas": {"type": "integer"},
            "ports": {
                "type": "array", "items": port,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            },
        },
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let plural = ObjectKind::CustomResources.plural();
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{CUSTOM_GROUP}")},
        "spec": {
            "group": CUSTOM_GROUP, "scope": "Namespaced", "names": {"plural": plural, "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}
