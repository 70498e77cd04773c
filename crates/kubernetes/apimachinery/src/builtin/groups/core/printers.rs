//! Table columns of the core kinds that do not define their own.

use crate::builtin::common::columns::{
    UNKNOWN, age_column, format_labels, join_or_none, join_truncated, name_column, or_none, string_column, wide_only,
};
use crate::builtin::common::value::{bool_field, int_field, list_field, map_entries, str_field};
use crate::definition::PrinterColumn;
use serde_json::Value;

pub(crate) fn service_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Type", "How the service is exposed.", |object, _| str_field(&object["spec"], "type").into()),
        string_column("Cluster-IP", "Address of the service in the cluster.", |object, _| {
            or_none(str_field(&object["spec"], "clusterIP"))
        }),
        string_column("External-IP", "Addresses of the service outside the cluster.", |object, _| {
            format_external_ips(object).into()
        }),
        string_column("Port(s)", "Ports of the service.", |object, _| format_service_ports(object).into()),
        age_column(),
        wide_only(string_column("Selector", "Labels of the Pods behind the service.", |object, _| {
            format_labels(&object["spec"], "selector").into()
        })),
    ]
}

fn format_external_ips(service: &Value) -> String {
    let spec = &service["spec"];
    let mut addresses: Vec<&str> = list_field(spec, "externalIPs").iter().filter_map(Value::as_str).collect();
    match str_field(spec, "type") {
        "LoadBalancer" => {
            for ingress in list_field(&service["status"]["loadBalancer"], "ingress") {
                let ip = str_field(ingress, "ip");
                addresses.push(if ip.is_empty() { str_field(ingress, "hostname") } else { ip });
            }
            if addresses.is_empty() { "<pending>".into() } else { addresses.join(",") }
        }
        "ExternalName" => str_field(spec, "externalName").to_owned(),
        _ => join_or_none(&addresses),
    }
}

fn format_service_ports(service: &Value) -> String {
    let ports: Vec<_> = list_field(&service["spec"], "ports")
        .iter()
        .map(|port| {
            let (number, protocol) = (int_field(port, "port").unwrap_or(0), str_field(port, "protocol"));
            match int_field(port, "nodePort").filter(|node_port| *node_port != 0) {
                Some(node_port) => format!("{number}:{node_port}/{protocol}"),
                None => format!("{number}/{protocol}"),
            }
        })
        .collect();
    join_or_none(&ports)
}

pub(crate) fn endpoints_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Endpoints", "Addresses and ports that are ready.", |object, _| endpoints_cell(object).into()),
        age_column(),
    ]
}

fn endpoints_cell(endpoints: &Value) -> String {
    let mut addresses = Vec::new();
    for subset in list_field(endpoints, "subsets") {
        let ports = list_field(subset, "ports");
        for address in list_field(subset, "addresses") {
            let ip = str_field(address, "ip");
            if ports.is_empty() {
                addresses.push(ip.to_owned());
            }
            for port in ports {
                let port = int_field(port, "port").unwrap_or(0);
                addresses.push(if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") });
            }
        }
    }
    join_truncated(&addresses)
}

pub(crate) fn node_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Status", "Whether the node is ready and schedulable.", |object, _| node_status(object).into()),
        string_column("Roles", "The roles of the node.", |object, _| {
            let mut roles: Vec<_> = map_entries(&object["metadata"], "labels")
                .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
                    Some(role) => Some(role),
                    None if key == "kubernetes.io/role" => value.as_str(),
                    None => None,
                })
                .filter(|role| !role.is_empty())
                .collect();
            roles.sort_unstable();
            roles.dedup();
            join_or_none(&roles).into()
        }),
        age_column(),
        string_column("Version", "Kubelet version that the node reports.", |object, _| {
            str_field(&object["status"]["nodeInfo"], "kubeletVersion").into()
        }),
        wide_only(string_column("Internal-IP", "Address inside the cluster.", |object, _| {
            node_address_cell(object, "InternalIP")
        })),
        wide_only(string_column("External-IP", "Address outside the cluster.", |object, _| {
            node_address_cell(object, "ExternalIP")
        })),
        wide_only(string_column("OS-Image", "Operating system of the node.", |object, _| {
            node_info_cell(object, "osImage")
        })),
        wide_only(string_column("Kernel-Version", "Kernel of the node.", |object, _| {
            node_info_cell(object, "kernelVersion")
        })),
        wide_only(string_column("Container-Runtime", "Runtime of the node.", |object, _| {
            node_info_cell(object, "containerRuntimeVersion")
        })),
    ]
}

fn node_status(node: &Value) -> String {
    let conditions = list_field(&node["status"], "conditions");
    let ready = conditions.iter().find(|condition| str_field(condition, "type") == "Ready");
    let mut status = match ready.map(|ready| str_field(ready, "status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    }
    .to_owned();
    if bool_field(&node["spec"], "unschedulable") {
        status.push_str(",SchedulingDisabled");
    }
    if conditions.iter().any(|condition| condition["type"] == "Suspended" && condition["status"] == "True") {
        status.push_str(",Suspended");
    }
    status
}

fn node_address_cell(node: &Value, type_: &str) -> Value {
    let addresses = list_field(&node["status"], "addresses");
    or_none(
        addresses
            .iter()
            .find(|address| str_field(address, "type") == type_)
            .map_or("", |found| str_field(found, "address")),
    )
}

fn node_info_cell(node: &Value, field: &str) -> Value {
    let value = str_field(&node["status"]["nodeInfo"], field);
    if value.is_empty() { UNKNOWN.into() } else { value.into() }
}

pub(crate) fn namespace_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Status", "The status of the namespace.", |object, _| {
            str_field(&object["status"], "phase").into()
        }),
        age_column(),
    ]
}

pub(crate) fn secret_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Type", "Used to facilitate programmatic handling of secret data.", |object, _| {
            str_field(object, "type").into()
        }),
        string_column("Data", "Number of entries.", |object, _| map_entries(object, "data").count().into()),
        age_column(),
    ]
}

pub(crate) fn config_map_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Data", "Number of entries.", |object, _| {
            (map_entries(object, "data").count() + map_entries(object, "binaryData").count()).into()
        }),
        age_column(),
    ]
}

pub(crate) fn service_account_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Secrets", "Number of secrets.", |object, _| list_field(object, "secrets").len().into()),
        age_column(),
    ]
}

pub(crate) fn component_status_columns() -> Vec<PrinterColumn> {
    fn health_condition(component: &Value) -> &Value {
        let conditions = list_field(component, "conditions");
        conditions.iter().find(|condition| str_field(condition, "type") == "Healthy").unwrap_or(&Value::Null)
    }
    vec![
        name_column(),
        string_column("Status", "Health of the component.", |object, _| {
            match health_condition(object) {
                Value::Null => "Unknown",
                condition if str_field(condition, "status") == "True" => "Healthy",
                _ => "Unhealthy",
            }
            .into()
        }),
        string_column("Message", "Message from the health check.", |object, _| {
            str_field(health_condition(object), "message").into()
        }),
        string_column("Error", "Error from the health check.", |object, _| {
            str_field(health_condition(object), "error").into()
        }),
    ]
}
