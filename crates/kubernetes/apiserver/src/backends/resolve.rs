//! Extracts addresses and ports from Services, EndpointSlices, Pods and Nodes.

use apimachinery::status::ApiError;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

/// A Service port, by number or by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port<'a> {
    Number(u16),
    /// Empty for the port without a name.
    Name(&'a str),
}

impl<'a> Port<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        text.parse().map_or(Self::Name(text), Self::Number)
    }
}

/// A ready endpoint and the name of its target Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint<'a> {
    pub(crate) address: SocketAddr,
    pub(crate) pod: &'a str,
}

fn array_field<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value[field].as_array().into_iter().flatten()
}

fn string_field<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// The name that a Service port has in the Service's EndpointSlices.
pub(crate) fn port_name<'a>(service: &'a Value, name: &str, port: Port<'a>) -> Result<&'a str, ApiError> {
    let number = match port {
        Port::Name(name) => return Ok(name),
        Port::Number(number) => number,
    };
    let declared = array_field(&service["spec"], "ports").find(|port| port["port"].as_u64() == Some(number.into()));
    let declared = declared
        .ok_or_else(|| ApiError::unavailable(format!("no service port {number} found for service {name:?}")))?;
    Ok(string_field(declared, "name"))
}

/// The ready Pod endpoints for a named port.
pub(crate) fn endpoints<'a>(slices: &'a [Value], port: &str) -> Vec<Endpoint<'a>> {
    let mut endpoints = Vec::new();
    for slice in slices {
        let number = array_field(slice, "ports")
            .find(|entry| string_field(entry, "name") == port)
            .and_then(|entry| port_field(entry, "port"));
        let Some(number) = number else { continue };
        for endpoint in array_field(slice, "endpoints") {
            let target = &endpoint["targetRef"];
            // An unset condition means ready.
            let is_ready = endpoint["conditions"]["ready"].as_bool() != Some(false);
            let address =
                array_field(endpoint, "addresses").next().and_then(|address| address.as_str()?.parse::<IpAddr>().ok());
            if let Some(address) = address
                && is_ready
                && string_field(target, "kind") == "Pod"
            {
                endpoints.push(Endpoint { address: (address, number).into(), pod: string_field(target, "name") });
            }
        }
    }
    endpoints
}

fn port_field(value: &Value, field: &str) -> Option<u16> {
    value[field].as_u64().and_then(|number| u16::try_from(number).ok())
}

/// The first port that a Pod's containers declare.
pub(crate) fn first_port(pod: &Value) -> Option<u16> {
    let mut containers = array_field(&pod["spec"], "containers");
    containers
        .find_map(|container| array_field(container, "ports").next())
        .and_then(|port| port_field(port, "containerPort"))
}

/// The addresses of a Pod.
pub(crate) fn addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    let status = &pod["status"];
    let pod_ips = array_field(status, "podIPs").map(|entry| &entry["ip"]);
    // Fall back to `podIP` if the status has no `podIPs`.
    let fallback = status["podIPs"].is_null().then_some(&status["podIP"]);
    pod_ips.chain(fallback).filter_map(|address| address.as_str()?.parse().ok())
}

/// The node of a Pod.
pub(crate) fn node(pod: &Value) -> Option<&str> {
    pod["spec"]["nodeName"].as_str().filter(|node| !node.is_empty())
}

/// The `InternalIP` of a node.
pub(crate) fn node_address(node: &Value) -> Option<IpAddr> {
    array_field(&node["status"], "addresses").find(|address| string_field(address, "type") == "InternalIP")?["address"]
        .as_str()?
        .parse()
        .ok()
}
