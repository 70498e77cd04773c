//! The Services that every cluster has, the endpoint of the API server, and the range of Service addresses.

use super::BaseParams;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

/// Name of the API server's Service and of its endpoints.
const API_SERVICE_NAME: &str = "kubernetes";

pub(super) fn objects(params: &BaseParams) -> [Value; 5] {
    [
        kubernetes_service(params),
        endpoints(params),
        endpoint_slice(params),
        kube_dns_service(params),
        service_cidr(params.service_network),
    ]
}

/// The Endpoints of the `kubernetes` Service.
fn endpoints(params: &BaseParams) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "name": API_SERVICE_NAME,
            "namespace": "default",
            "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
        },
        "subsets": [{
            "addresses": [{"ip": params.api_server.ip()}],
            "ports": [{"name": "https", "port": params.api_server.port(), "protocol": "TCP"}],
        }],
    })
}

fn endpoint_slice(params: &BaseParams) -> Value {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": API_SERVICE_NAME,
            "namespace": "default",
            "labels": {"kubernetes.io/service-name": API_SERVICE_NAME},
        },
        "addressType": if params.api_server.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": [{"addresses": [params.api_server.ip()], "conditions": {"ready": true}}],
        "ports": [{"name": "https", "port": params.api_server.port(), "protocol": "TCP"}],
    })
}

fn service_cidr((network_address, prefix_length): (Ipv4Addr, u8)) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": {"name": API_SERVICE_NAME},
        "spec": {"cidrs": [format!("{network_address}/{prefix_length}")]},
        "status": {"conditions": [{
            "type": "Ready", "status": "True", "reason": "", "message": "Kubernetes Service CIDR is ready",
        }]},
    })
}

fn kubernetes_service(params: &BaseParams) -> Value {
    let ports = json!([{"name": "https", "port": 443, "protocol": "TCP", "targetPort": params.api_server.port()}]);
    let metadata = json!({
        "name": API_SERVICE_NAME,
        "namespace": "default",
        "labels": {"component": "apiserver", "provider": "kubernetes"},
    });
    service(metadata, params.kubernetes_ip, ports)
}

fn kube_dns_service(params: &BaseParams) -> Value {
    let ports = json!([
        {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53},
        {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
    ]);
    let metadata = json!({
        "name": "kube-dns",
        "namespace": "kube-system",
        "labels": {"k8s-app": "kube-dns", "kubernetes.io/cluster-service": "true"},
    });
    service(metadata, params.dns_ip, ports)
}

/// A Service without selector at `address`, with every default set.
fn service(metadata: Value, cluster_ip: Ipv4Addr, ports: Value) -> Value {
    let cluster_ip = cluster_ip.to_string();
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {
            "clusterIP": cluster_ip,
            "clusterIPs": [cluster_ip],
            "internalTrafficPolicy": "Cluster",
            "ipFamilies": ["IPv4"],
            "ipFamilyPolicy": "SingleStack",
            "ports": ports,
            "sessionAffinity": "None",
            "type": "ClusterIP",
        },
        "status": {"loadBalancer": {}},
    })
}
