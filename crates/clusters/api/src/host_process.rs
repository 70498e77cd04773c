//! The HostProcess kind, which describes a long-lived process of a server's host.

use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope, Subresources,
};
use apimachinery::schema::{Schema, object_meta};
use serde::Serialize;
use std::sync::Arc;

/// The API group.
pub const GROUP: &str = "host.socialweb.computer";
/// The API version.
pub const VERSION: &str = "v1alpha1";
/// The kind.
pub const KIND: &str = "HostProcess";
/// The name of the resource.
pub const PLURAL: &str = "hostprocesses";

/// The `spec` and `status` of a HostProcess. An absent value is serialized as null, so that a merge patch removes it.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The identity of the process.
    pub spec: Spec,
    /// The observed state.
    pub status: Status,
}

impl Report {
    /// Returns an otherwise empty report of a process with this purpose.
    pub fn new(type_: ProcessType) -> Self {
        let spec = Spec { host: String::new(), role: String::new(), manager: String::new(), type_ };
        Self { spec, status: Status::default() }
    }
}

/// The identity of a process.
#[derive(Clone, Debug, Serialize)]
pub struct Spec {
    /// The name of the host.
    pub host: String,
    /// The installation: `gateway` or `bidder`.
    pub role: String,
    /// The service manager: `systemd`, `supervisor`, or `server` for OpenBao.
    pub manager: String,
    /// The purpose.
    #[serde(rename = "type")]
    pub type_: ProcessType,
}

/// The purpose of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum ProcessType {
    /// The service manager, on hosts without systemd.
    Supervisor,
    /// The gateway or the bidder, or the OpenBao server that it runs.
    Server,
    /// The QEMU process of one node.
    #[serde(rename = "VM")]
    Vm,
    /// The QEMU process that connects the VMs of one cluster.
    Network,
}

/// The observed state of a process.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// `Starting`, `Running`, `Failed` or `Stopped`.
    pub phase: String,
    /// The process ID on the host.
    pub pid: Option<u32>,
    /// The file that the process executes.
    pub executable: Option<String>,
}

/// Returns the definition to register with the API server.
pub fn definition() -> ResourceDefinition {
    let of_type = |type_: &str, description: &str| Schema {
        type_: type_.into(),
        description: description.into(),
        ..Schema::default()
    };
    let object = |description: &str, fields: &[(&str, &str, &str)]| Schema {
        properties: fields.iter().map(|(name, type_, text)| ((*name).into(), Arc::new(of_type(type_, text)))).collect(),
        ..of_type("object", description)
    };
    let spec = [
        ("host", "string", "The name of the host."),
        ("role", "string", "The installation: gateway or bidder."),
        ("manager", "string", "The service manager: systemd, supervisor, or server for OpenBao."),
        ("type", "string", "Supervisor, Server, VM or Network."),
    ];
    let status = [
        ("phase", "string", "Running, or Failed if the process has exited."),
        ("pid", "integer", "The process ID on the host."),
        ("executable", "string", "The file that the process executes."),
    ];
    let properties = [
        ("apiVersion", Arc::new(of_type("string", "The API group and version."))),
        ("kind", Arc::new(of_type("string", "The kind."))),
        ("metadata", object_meta().clone()),
        ("spec", Arc::new(object("The identity of the process.", &spec))),
        ("status", Arc::new(object("The observed state.", &status))),
    ];
    let schema = Schema {
        properties: properties.map(|(name, schema)| (name.into(), schema)).into(),
        ..of_type("object", "A long-lived process of an installed server. Deleting the object restarts it.")
    };
    let column = |(name, type_, path): (&str, &str, &str)| PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: String::new(),
        priority: 0,
        cell: Cell::Path(path.into()),
    };
    let columns = [
        ("Type", "string", ".spec.type"),
        ("Manager", "string", ".spec.manager"),
        ("Phase", "string", ".status.phase"),
        ("PID", "integer", ".status.pid"),
        ("Age", "date", ".metadata.creationTimestamp"),
    ];
    ResourceDefinition {
        gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: KIND.into() },
        names: Names {
            plural: PLURAL.into(),
            singular: KIND.to_lowercase(),
            kind: KIND.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
        },
        scope: Scope::Cluster,
        verbs: ["create", "delete", "get", "list", "patch", "update", "watch"].map(String::from).into(),
        schema: Arc::new(schema),
        columns: columns.map(column).into(),
        subresources: Subresources::default(),
        // Served in the management APIs, and not in tenants' clusters.
        audience: Audience::Workspaces,
        selectable_fields: Vec::new(),
        rules: Rules::default(),
        kept_as: None,
        deprecation: None,
    }
}
