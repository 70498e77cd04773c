//! The public host names and TCP ports of a `Cluster`.
//!
//! Both are recorded on the `Cluster` object, because a tenant can edit neither its annotations nor its status.

use crate::Cluster;
use apimachinery::validation::dns1123_subdomain;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `Cluster` annotation with the comma-separated host names that the operator has granted to the cluster.
pub const HOSTS_ANNOTATION: &str = "socialweb.computer/ingress-hosts";

/// A TCP port of the server that is forwarded to a LoadBalancer Service.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LoadBalancerPort {
    /// The namespace of the Service.
    pub namespace: String,
    /// The name of the Service.
    pub service: String,
    /// The port in the Service's spec.
    pub service_port: i32,
    /// The port on which the server listens.
    pub port: i32,
}

impl Cluster {
    /// The host names in [`HOSTS_ANNOTATION`].
    pub fn granted_hosts(&self) -> impl Iterator<Item = &str> {
        let list = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(HOSTS_ANNOTATION));
        split_hosts(list.map_or("", String::as_str))
    }
}

pub(crate) fn split_hosts(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|host| !host.is_empty())
}

/// Whether `host` is a lowercase DNS name, with an optional `*.` prefix. IP addresses are not accepted.
#[must_use]
pub fn is_host_pattern(host: &str) -> bool {
    dns1123_subdomain(host.strip_prefix("*.").unwrap_or(host)).is_empty() && host.parse::<std::net::IpAddr>().is_err()
}
