//! The public host names and TCP ports of a `Cluster`.
//!
//! Both are recorded on the `Cluster` object, because a tenant can edit neither its annotations nor its status.

use crate::Cluster;
use apimachinery::validation::dns1123_subdomain;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `Proxy-Status` header (RFC 9209) of an error with which the Ingress proxy responds instead of the application.
pub const PROXY_STATUS: &str = "socialweb; error=proxy_internal_response";
/// The `Cluster` annotation with the comma-separated host names that the operator has granted to the cluster.
pub const HOSTS_ANNOTATION: &str = "socialweb.computer/ingress-hosts";
/// The `Cluster` annotation with the comma-separated host names that the cluster has proved to own with a DNS record.
pub const VERIFIED_HOSTS_ANNOTATION: &str = "socialweb.computer/verified-hosts";
/// The `Cluster` annotation with the comma-separated host names that wait for their DNS record. It grants nothing.
pub const PENDING_HOSTS_ANNOTATION: &str = "socialweb.computer/pending-hosts";
/// The `Cluster` annotation that is `true` on a fork, an import or a restored copy. Such a cluster also serves the host
/// names of its source below its own subdomain.
pub const COPY_ANNOTATION: &str = "socialweb.computer/copy";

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
        self.hosts_in(HOSTS_ANNOTATION)
    }

    /// The host names in [`VERIFIED_HOSTS_ANNOTATION`].
    pub fn verified_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts_in(VERIFIED_HOSTS_ANNOTATION)
    }

    /// The host names in [`PENDING_HOSTS_ANNOTATION`].
    pub fn pending_hosts(&self) -> impl Iterator<Item = &str> {
        self.hosts_in(PENDING_HOSTS_ANNOTATION)
    }

    /// Whether the cluster has the [`COPY_ANNOTATION`].
    pub fn is_copy(&self) -> bool {
        let value = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(COPY_ANNOTATION));
        value.is_some_and(|value| value == "true")
    }

    /// The value of the TXT record at [`challenge_name`] with which the owner of a domain assigns it to this cluster.
    /// It contains the UID, which no fork, import or recreated cluster shares.
    pub fn challenge_value(&self) -> Option<String> {
        Some(format!("{}:{}", self.status.logical_cluster.as_ref()?, self.metadata.uid.as_ref()?))
    }

    pub(crate) fn hosts_in(&self, annotation: &'static str) -> impl Iterator<Item = &str> {
        let list = self.metadata.annotations.as_ref().and_then(|annotations| annotations.get(annotation));
        split_hosts(list.map_or("", String::as_str))
    }
}

/// Returns the name of the TXT record that proves the ownership of a host name. A wildcard uses its parent's record.
pub fn challenge_name(host: &str) -> String {
    format!("_socialweb-challenge.{}", host.strip_prefix("*.").unwrap_or(host))
}

pub(crate) fn split_hosts(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|host| !host.is_empty())
}

/// Whether `host` is a lowercase DNS name, with an optional `*.` prefix. IP addresses are not accepted.
pub fn is_host_pattern(host: &str) -> bool {
    dns1123_subdomain(host.strip_prefix("*.").unwrap_or(host)).is_empty() && host.parse::<std::net::IpAddr>().is_err()
}
