//! The kinds and the initial objects that the API servers of the control plane and of a requester share.

use crate::addresses::address_from_guest;
use apimachinery::builtin::{self, base::BaseParams};
use apimachinery::definition::{ConnectSubresource, GroupResource, ResourceDefinition};
use apiserver::registry;
use std::net::{Ipv4Addr, SocketAddr};

/// The subresource of the Gateway object through which the operator admits bidders.
pub const BIDDERS_SUBRESOURCE: &str = "bidders";
/// The address of the `kubernetes` Service.
pub const KUBERNETES_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const DNS_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

/// Returns the definitions of the resources that the control plane serves.
pub fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = builtin::definitions();
    // Two groups have `computecontracts`, and kubectl takes the first for that name in `root`.
    definitions.extend(market::definitions());
    definitions.extend(api::definitions());
    definitions.extend(api::kcp::apis::definitions());
    definitions.extend(applications::definitions().into_iter().map(with_bidders_subresource));
    definitions.extend(infra::definitions());
    definitions.push(api::host_process::definition());
    definitions.push(api::takedown::definition());
    definitions
}

/// Returns the parameters of the objects that every cluster starts with.
pub fn base_params(ca_pem: &str, advertised: SocketAddr) -> BaseParams {
    BaseParams {
        root_ca_pem: ca_pem.to_owned(),
        kubernetes_ip: KUBERNETES_SERVICE_IP,
        dns_ip: DNS_SERVICE_IP,
        api_server: address_from_guest(advertised),
        service_network: registry::Options::default().service_network,
    }
}

/// Returns the resource of Clusters.
pub fn cluster_objects() -> GroupResource {
    GroupResource { group: api::GROUP.to_owned(), resource: "clusters".to_owned() }
}

/// Returns the resource of Workspaces.
pub fn workspaces() -> GroupResource {
    GroupResource { group: api::TENANCY_GROUP.to_owned(), resource: "workspaces".to_owned() }
}

/// Returns the resource of Gateways.
pub fn gateways() -> GroupResource {
    GroupResource { group: applications::GROUP.into(), resource: "gateways".into() }
}

/// Adds the subresource if `definition` is that of the Gateway.
fn with_bidders_subresource(mut definition: ResourceDefinition) -> ResourceDefinition {
    if definition.names.plural == gateways().resource {
        let kind = definition.gvk.clone();
        let subresource = ConnectSubresource { name: BIDDERS_SUBRESOURCE.into(), kind, verbs: vec!["create".into()] };
        definition.subresources.connect.push(subresource);
    }
    definition
}
