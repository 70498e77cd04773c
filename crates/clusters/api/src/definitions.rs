//! Resource definitions for this API group: schemas generated from the Rust types, printer columns and validation.
//!
//! The API server registers these like built-in kinds. A Cluster is a tenant's virtual cluster, a NodeClaim requests a
//! machine for one of its nodes, and a Workspace is a user's account. They are served only in the management APIs
//! (`Audience::Workspaces`), not inside tenants' clusters.

use crate::cluster_link::ClusterLink;
use crate::{Cluster, GROUP, NodeClaim, VERSION, rules};
use apimachinery::definition::{
    Audience, Cell, ConnectSubresource, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope,
    Subresources,
};
use apimachinery::schema::convert::{Components, Converter};
use apimachinery::schema::{ListType, Schema};
use serde::Deserialize as _;
use serde_json::Value;
use std::sync::{Arc, OnceLock};

/// The subresource of a Cluster or Workspace that returns a kubeconfig on `create`.
pub const KUBECONFIG: &str = "kubeconfig";
/// The Cluster subresource that reads and changes the cluster's vault on `create`.
pub const VAULT: &str = "vault";
/// The Workspace subresource that returns an [`AccountUsage`](crate::account::AccountUsage) on `get`.
pub const USAGE: &str = "usage";

const VERBS: [&str; 8] = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// The product's kinds. Built on first use; cloning shares the schemas.
pub fn definitions() -> Vec<ResourceDefinition> {
    static DEFINITIONS: OnceLock<Vec<ResourceDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(build).clone()
}

fn build() -> Vec<ResourceDefinition> {
    let mut converter = Converter::default();
    converter.add::<Cluster>();
    converter.add::<NodeClaim>();
    converter.add::<ClusterLink>();
    let components = converter.finish();
    let mut cluster = definition(&components, "Cluster", "clusters", rules::CLUSTER);
    cluster.names.short_names = vec!["vc".into()];
    cluster.subresources.connect = vec![ConnectSubresource {
        name: KUBECONFIG.into(),
        kind: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: "Kubeconfig".into() },
        verbs: vec!["create".into()],
    }];
    cluster.subresources.connect.push(ConnectSubresource {
        name: VAULT.into(),
        kind: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: "VaultRequest".into() },
        verbs: vec!["create".into()],
    });
    cluster.subresources.connect.push(ConnectSubresource {
        name: crate::requests::SUBRESOURCE.into(),
        kind: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: "RequestReport".into() },
        verbs: vec!["get".into()],
    });
    cluster.columns = vec![
        computed_column("Phase", "Lifecycle phase of the cluster.", |object, _| {
            Cluster::deserialize(object).ok().map(|cluster| cluster.display_phase()).into()
        }),
        column("Nodes", "integer", ".status.nodes", 0, "Number of nodes."),
        column("Logical cluster", "string", ".status.logicalCluster", 1, "Name of the cluster on the server."),
        age(),
    ];
    let mut claim = definition(&components, "NodeClaim", "nodeclaims", rules::NODE_CLAIM);
    claim.columns = vec![
        column("Cluster", "string", ".spec.clusterName", 0, "The cluster that the node is for."),
        column("Node", "string", ".spec.nodeName", 0, "Name of the Node."),
        column("Phase", "string", ".status.phase", 0, "Lifecycle phase of the claim."),
        age(),
    ];
    let mut definitions = vec![cluster, claim, cluster_link(&components)];
    definitions.extend(crate::kcp::tenancy::definitions::build());
    definitions
}

/// Defines ClusterLink, which publishes the peer-to-peer address at which other hosts reach this server.
fn cluster_link(components: &Components) -> ResourceDefinition {
    let mut link = definition(components, "ClusterLink", "clusterlinks", Rules::default());
    link.columns = vec![
        column("Phase", "string", ".status.phase", 0, "Whether the endpoint is connected to a relay."),
        column("Endpoint", "string", ".status.endpointId", 0, "The endpoint's public key."),
        column("Ticket", "string", ".status.ticket", 1, "The address that peers dial."),
        age(),
    ];
    link
}

pub(crate) fn definition(components: &Components, kind: &str, plural: &str, rules: Rules) -> ResourceDefinition {
    let mut schema = components.get(kind).map(|schema| (**schema).clone()).unwrap_or_default();
    key_conditions_by_type(&mut schema);
    ResourceDefinition {
        gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.into() },
        names: Names {
            plural: plural.into(),
            singular: kind.to_lowercase(),
            kind: kind.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
        },
        scope: Scope::Cluster,
        verbs: VERBS.map(String::from).into(),
        schema: Arc::new(schema),
        columns: Vec::new(),
        subresources: Subresources { status: true, ..Subresources::default() },
        audience: Audience::Workspaces,
        selectable_fields: Vec::new(),
        rules,
        // These kinds are not stored as another kind or version.
        kept_as: None,
        deprecation: None,
    }
}

/// Marks `status.conditions` as a list map keyed by `type`, following the Kubernetes convention.
fn key_conditions_by_type(schema: &mut Schema) {
    let status = schema.properties.get_mut("status").map(Arc::make_mut);
    if let Some(conditions) = status.and_then(|status| status.properties.get_mut("conditions")) {
        let conditions = Arc::make_mut(conditions);
        conditions.list_type = Some(ListType::Map);
        conditions.list_map_keys = vec!["type".into()];
    }
}

pub(crate) fn column(name: &str, type_: &str, path: &str, priority: i32, description: &str) -> PrinterColumn {
    PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: description.into(),
        priority,
        cell: Cell::Path(path.into()),
    }
}

pub(crate) fn computed_column(
    name: &str,
    description: &str,
    cell: fn(&Value, jiff::Timestamp) -> Value,
) -> PrinterColumn {
    PrinterColumn { cell: Cell::Function(cell), ..column(name, "string", "", 0, description) }
}

pub(crate) fn age() -> PrinterColumn {
    column("Age", "date", ".metadata.creationTimestamp", 0, "Time since the object was created.")
}

#[cfg(test)]
mod tests;
