//! The base layer: the default objects, such as namespaces and RBAC roles, that all clusters share. One server hosts
//! many clusters, and each serves these objects without storing a copy.
//!
//! The API server's storage layer adds the per-cluster UID, creation time and resource version. All other fields are
//! fully defaulted, as if stored by a Kubernetes API server.
//!
//! The `kubernetes` Service has the API server as its endpoint. `kube-dns` has no endpoints because each node serves
//! that address itself.

mod components;
mod extension;
mod flow;
mod network;
mod role;
mod users;

#[cfg(test)]
mod tests;

pub use extension::FRONT_PROXY;

use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};

/// The namespaces that every cluster has.
pub(crate) const NAMESPACES: [&str; 4] = ["default", "kube-node-lease", "kube-public", "kube-system"];
/// Name of the ServiceAccount that every namespace has.
pub(crate) const DEFAULT_SERVICE_ACCOUNT: &str = "default";
/// Name of the ConfigMap with the serving CA that every namespace has.
pub(crate) const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
/// Name of the StorageClass that every cluster has. It is the default unless the cluster marks another class.
pub(crate) const DEFAULT_STORAGE_CLASS: &str = "standard";
/// Provisioner of [`DEFAULT_STORAGE_CLASS`].
pub const DISK_PROVISIONER: &str = "disk.socialweb.computer";

/// Server settings that appear in base layer objects.
#[derive(Clone, Debug)]
pub struct BaseParams {
    /// Certificate of the CA that signs the API server's serving certificate, PEM.
    pub root_ca_pem: String,
    /// Address of the Service `kubernetes`.
    pub kubernetes_ip: Ipv4Addr,
    /// Address of the Service `kube-dns`.
    pub dns_ip: Ipv4Addr,
    /// Where nodes and their Pods reach the API server.
    pub api_server: SocketAddr,
    /// Network of Service addresses: base and prefix length.
    pub service_network: (Ipv4Addr, u8),
}

/// Every object of the base layer.
pub fn objects(params: &BaseParams) -> Vec<Value> {
    let mut objects: Vec<Value> = NAMESPACES.iter().map(|name| namespace(name)).collect();
    objects.extend(NAMESPACES.iter().map(|namespace| service_account(namespace)));
    objects.extend(NAMESPACES.iter().map(|namespace| root_ca(namespace, &params.root_ca_pem)));
    objects.extend(network::objects(params));
    objects.extend(priority_classes());
    objects.push(storage_class());
    objects.extend(users::objects());
    objects.extend(components::objects());
    objects.extend(extension::objects(&params.root_ca_pem));
    objects.extend(flow::objects());
    objects
}

/// The ServiceAccount that every namespace has.
pub(crate) fn service_account(namespace: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": {"name": DEFAULT_SERVICE_ACCOUNT, "namespace": namespace},
    })
}

/// The ConfigMap with the serving CA that every namespace has.
pub(crate) fn root_ca(namespace: &str, pem: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {
            "name": ROOT_CA_CONFIG_MAP,
            "namespace": namespace,
            "annotations": {
                "kubernetes.io/description": "CA certificates that verify the API server on its address inside the cluster.",
            },
        },
        "data": {"ca.crt": pem},
    })
}

fn namespace(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": name, "labels": {crate::builtin::NAMESPACE_NAME_LABEL: name}},
        "spec": {"finalizers": [crate::builtin::NAMESPACE_FINALIZER]},
        "status": {"phase": "Active"},
    })
}

fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": DEFAULT_STORAGE_CLASS,
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": DISK_PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "Immediate",
        "allowVolumeExpansion": true,
    })
}

fn priority_classes() -> [Value; 2] {
    let class = |name: &str, value: i64, description: &str| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1",
            "kind": "PriorityClass",
            "metadata": {"name": name},
            "value": value,
            "description": description,
            "preemptionPolicy": "PreemptLowerPriority",
        })
    };
    [
        class("system-cluster-critical", 2_000_000_000, "For Pods that the cluster needs, on whichever node they are."),
        class("system-node-critical", 2_000_001_000, "For Pods that their node needs."),
    ]
}
