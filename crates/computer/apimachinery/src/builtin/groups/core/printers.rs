//! Table columns of the core kinds that do not define their own.

use crate::builtin::common::columns::{UNKNOWN, age, joined, labels, name, or_none, shortened, string, wide};
use crate::builtin::common::value::{entries, flag, int, list, text};
use crate::definition::PrinterColumn;
use serde_json::Value;

pub(crate) fn service() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Type", "How the service is exposed.", |o, _| text(&o["spec"], "type").into()),
        string("Cluster-IP", "Address of the service in the cluster.", |o, _| or_none(text(&o["spec"], "clusterIP"))),
        string("External-IP", "Addresses of the service outside the cluster.", |o, _| external_ip(o).into()),
        string("Port(s)", "Ports of the service.", |o, _| service_ports(o).into()),
        age(),
        wide(string("Selector", "Labels of the Pods behind the service.", |o, _| {
            labels(&o["spec"], "selector").into()
        })),
    ]
}

fn external_ip(service: &Value) -> String {
    let spec = &service["spec"];
    let mut addresses: Vec<&str> = list(spec, "externalIPs").iter().filter_map(Value::as_str).collect();
    match text(spec, "type") {
        "LoadBalancer" => {
            for ingress in list(&service["status"]["loadBalancer"], "ingress") {
                let ip = text(ingress, "ip");
                addresses.push(if ip.is_empty() { text(ingress, "hostname") } else { ip });
            }
            if addresses.is_empty() { "<pending>".into() } else { addresses.join(",") }
        }
        "ExternalName" => text(spec, "externalName").to_owned(),
        _ => joined(&addresses),
    }
}

fn service_ports(service: &Value) -> String {
    let ports: Vec<_> = list(&service["spec"], "ports")
        .iter()
        .map(|port| {
            let (number, protocol) = (int(port, "port").unwrap_or(0), text(port, "protocol"));
            match int(port, "nodePort").filter(|node_port| *node_port != 0) {
                Some(node_port) => format!("{number}:{node_port}/{protocol}"),
                None => format!("{number}/{protocol}"),
            }
        })
        .collect();
    joined(&ports)
}

pub(crate) fn endpoints() -> Vec<PrinterColumn> {
    vec![name(), string("Endpoints", "Addresses and ports that are ready.", |o, _| endpoints_cell(o).into()), age()]
}

fn endpoints_cell(endpoints: &Value) -> String {
    let mut all = Vec::new();
    for subset in list(endpoints, "subsets") {
        let ports = list(subset, "ports");
        for address in list(subset, "addresses") {
            let ip = text(address, "ip");
            if ports.is_empty() {
                all.push(ip.to_owned());
            }
            for port in ports {
                let port = int(port, "port").unwrap_or(0);
                all.push(if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") });
            }
        }
    }
    shortened(&all)
}

pub(crate) fn node() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Status", "Whether the node is ready and schedulable.", |o, _| node_status(o).into()),
        string("Roles", "The roles of the node.", |o, _| {
            let mut roles: Vec<_> = entries(&o["metadata"], "labels")
                .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
                    Some(role) => Some(role),
                    None if key == "kubernetes.io/role" => value.as_str(),
                    None => None,
                })
                .filter(|role| !role.is_empty())
                .collect();
            roles.sort_unstable();
            roles.dedup();
            joined(&roles).into()
        }),
        age(),
        string("Version", "Kubelet version that the node reports.", |o, _| {
            text(&o["status"]["nodeInfo"], "kubeletVersion").into()
        }),
        wide(string("Internal-IP", "Address inside the cluster.", |o, _| address(o, "InternalIP"))),
        wide(string("External-IP", "Address outside the cluster.", |o, _| address(o, "ExternalIP"))),
        wide(string("OS-Image", "Operating system of the node.", |o, _| info(o, "osImage"))),
        wide(string("Kernel-Version", "Kernel of the node.", |o, _| info(o, "kernelVersion"))),
        wide(string("Container-Runtime", "Runtime of the node.", |o, _| info(o, "containerRuntimeVersion"))),
    ]
}

fn node_status(node: &Value) -> String {
    let conditions = list(&node["status"], "conditions");
    let ready = conditions.iter().find(|condition| text(condition, "type") == "Ready");
    let mut status = match ready.map(|ready| text(ready, "status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    }
    .to_owned();
    if flag(&node["spec"], "unschedulable") {
        status.push_str(",SchedulingDisabled");
    }
    status
}

fn address(node: &Value, type_: &str) -> Value {
    let addresses = list(&node["status"], "addresses");
    or_none(addresses.iter().find(|address| text(address, "type") == type_).map_or("", |found| text(found, "address")))
}

fn info(node: &Value, field: &str) -> Value {
    let value = text(&node["status"]["nodeInfo"], field);
    if value.is_empty() { UNKNOWN.into() } else { value.into() }
}

pub(crate) fn namespace() -> Vec<PrinterColumn> {
    vec![name(), string("Status", "The status of the namespace.", |o, _| text(&o["status"], "phase").into()), age()]
}

pub(crate) fn secret() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Type", "Used to facilitate programmatic handling of secret data.", |o, _| text(o, "type").into()),
        string("Data", "Number of entries.", |o, _| entries(o, "data").count().into()),
        age(),
    ]
}

pub(crate) fn config_map() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Data", "Number of entries.", |o, _| {
            (entries(o, "data").count() + entries(o, "binaryData").count()).into()
        }),
        age(),
    ]
}

pub(crate) fn service_account() -> Vec<PrinterColumn> {
    vec![name(), string("Secrets", "Number of secrets.", |o, _| list(o, "secrets").len().into()), age()]
}

pub(crate) fn component_status() -> Vec<PrinterColumn> {
    fn healthy(component: &Value) -> &Value {
        let conditions = list(component, "conditions");
        conditions.iter().find(|condition| text(condition, "type") == "Healthy").unwrap_or(&Value::Null)
    }
    vec![
        name(),
        string("Status", "Health of the component.", |o, _| {
            match healthy(o) {
                Value::Null => "Unknown",
                condition if text(condition, "status") == "True" => "Healthy",
                _ => "Unhealthy",
            }
            .into()
        }),
        string("Message", "Message from the health check.", |o, _| text(healthy(o), "message").into()),
        string("Error", "Error from the health check.", |o, _| text(healthy(o), "error").into()),
    ]
}
