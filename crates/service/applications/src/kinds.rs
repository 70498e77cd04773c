//! The resource definitions of the API group: names, schemas and printer columns.

use crate::children::{ComponentSpec, ExposureSpec, LinkSpec, ServiceSpec};
use crate::overrides::Overrides;
use crate::roots::{GatewaySpec, MarketRequesterSpec, SshGatewaySpec};
use crate::roots::{MarketBidderSpec, MarketNetworkSpec};
use crate::rules;
use crate::status::{ComponentStatus, ExposureStatus, LinkStatus, RootStatus, ServiceStatus};
use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Scope, Subresources,
};
use apimachinery::schema::convert::{Components, Converter};
use apimachinery::schema::{ListType, Schema, object_meta};
use controller_runtime::ApiKind;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// The API group.
pub const GROUP: &str = "apps.socialweb.computer";
const VERSION: &str = "v1alpha1";

/// A kind of the API group. A root precedes the roots that inherit its suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The root of `dev up`.
    MarketNetwork,
    /// The root of `serve`.
    Gateway,
    /// The root of the part of `serve` that rents nodes.
    MarketRequester,
    /// The root of `bidder run`.
    MarketBidder,
    /// A part of the process.
    Component,
    /// An API of a component.
    Service,
    /// A listener for a Service.
    Exposure,
    /// The permission for one component to call another.
    ComponentLink,
    /// The root of the part of `serve` that rents a VM for each SSH session.
    SshGateway,
}

/// Returns the definitions to register with the API server.
pub fn definitions() -> Vec<ResourceDefinition> {
    static DEFINITIONS: OnceLock<Vec<ResourceDefinition>> = OnceLock::new();
    let build = || {
        let mut converter = Converter::default();
        converter.add::<MarketNetworkSpec>();
        converter.add::<GatewaySpec>();
        converter.add::<MarketRequesterSpec>();
        converter.add::<SshGatewaySpec>();
        converter.add::<MarketBidderSpec>();
        converter.add::<Overrides>();
        converter.add::<RootStatus>();
        converter.add::<ComponentSpec>();
        converter.add::<ComponentStatus>();
        converter.add::<ServiceSpec>();
        converter.add::<ServiceStatus>();
        converter.add::<ExposureSpec>();
        converter.add::<ExposureStatus>();
        converter.add::<LinkSpec>();
        converter.add::<LinkStatus>();
        let schemas = converter.finish();
        Kind::ALL.map(|kind| kind.definition(&schemas)).into()
    };
    DEFINITIONS.get_or_init(build).clone()
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Kind {
    pub(crate) const ALL: [Self; 9] = [
        Self::MarketNetwork,
        Self::Gateway,
        Self::MarketRequester,
        Self::MarketBidder,
        Self::Component,
        Self::Service,
        Self::Exposure,
        Self::ComponentLink,
        Self::SshGateway,
    ];

    /// Returns the names by which a client addresses the kind.
    pub fn api_kind(self) -> ApiKind {
        let kind = self.to_string();
        let plural = format!("{}s", kind.to_lowercase());
        ApiKind {
            group: GROUP.into(),
            version: VERSION.into(),
            kind: kind.into(),
            plural: plural.into(),
            namespaced: false,
        }
    }

    /// Returns the kind that the `kind` field of an object names.
    pub(crate) fn of(object: &serde_json::Value) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| object["kind"] == kind.to_string())
    }

    /// Returns the name of the only object of a root kind, or `None` if the kind is not a root.
    pub(crate) fn root_name(self) -> Option<&'static str> {
        match self {
            Self::MarketNetwork => Some("network"),
            Self::Gateway => Some("gateway"),
            Self::MarketRequester => Some("requester"),
            Self::MarketBidder => Some("bidder"),
            Self::SshGateway => Some("ssh"),
            Self::Component | Self::Service | Self::Exposure | Self::ComponentLink => None,
        }
    }

    pub(crate) fn is_root(self) -> bool {
        self.root_name().is_some()
    }

    /// Returns the command that runs a root of this kind.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::MarketNetwork => "`dev up`",
            Self::MarketRequester => "`requester run` or `serve` with --market-relay or --market-bidder",
            Self::MarketBidder => "`bidder run`",
            Self::SshGateway => "`serve` with --ssh-listen",
            _ => "`serve`",
        }
    }

    fn definition(self, schemas: &Components) -> ResourceDefinition {
        let ApiKind { kind, plural, .. } = self.api_kind();
        let mut columns = self.columns();
        columns.push(column("Age", "date", ".metadata.creationTimestamp"));
        let verbs = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
        ResourceDefinition {
            gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.to_string() },
            names: Names {
                plural: plural.into(),
                singular: kind.to_lowercase(),
                kind: kind.into(),
                // kubectl resolves `services` to the core kind.
                short_names: if self == Self::Service { vec!["appsvc".into()] } else { Vec::new() },
                categories: vec!["applications".into()],
            },
            scope: Scope::Cluster,
            verbs: verbs.map(String::from).into(),
            schema: Arc::new(self.schema(schemas)),
            columns,
            subresources: Subresources { status: true, ..Subresources::default() },
            // Served in the management APIs, and not in tenants' clusters.
            audience: Audience::Workspaces,
            selectable_fields: Vec::new(),
            rules: rules::RULES,
            kept_as: None,
            deprecation: None,
        }
    }

    fn schema(self, schemas: &Components) -> Schema {
        let (spec, status, description) = match self {
            Self::MarketNetwork => ("MarketNetworkSpec", "RootStatus", "A local compute market for development."),
            Self::Gateway => ("GatewaySpec", "RootStatus", "The server that hosts the clusters."),
            Self::MarketRequester => ("MarketRequesterSpec", "RootStatus", "Rents nodes from the compute market."),
            Self::MarketBidder => ("MarketBidderSpec", "RootStatus", "Rents out this host's VMs."),
            Self::SshGateway => ("SshGatewaySpec", "RootStatus", "Rents a VM for each SSH session."),
            Self::Component => ("ComponentSpec", "ComponentStatus", "A part of the server. Its root reverts edits."),
            Self::Service => ("ServiceSpec", "ServiceStatus", "An API of a Component. Its root reverts edits."),
            Self::Exposure => ("ExposureSpec", "ExposureStatus", "A listener for a Service. Its root reverts edits."),
            Self::ComponentLink => ("LinkSpec", "LinkStatus", "Allows one Component to call another."),
        };
        let of_type = |type_: &str, description: &str| Schema {
            type_: type_.into(),
            description: description.into(),
            ..Schema::default()
        };
        let mut spec = (*schemas[spec]).clone();
        // The members of a MarketNetwork have roots of their own.
        if self.is_root() && self != Self::MarketNetwork {
            spec.properties.extend(schemas["Overrides"].properties.clone());
        }
        let mut status = (*schemas[status]).clone();
        if let Some(conditions) = status.properties.get_mut("conditions").map(Arc::make_mut) {
            conditions.list_type = Some(ListType::Map);
            conditions.list_map_keys = vec!["type".into()];
        }
        let properties = [
            ("apiVersion", Arc::new(of_type("string", "The API group and version."))),
            ("kind", Arc::new(of_type("string", "The kind."))),
            ("metadata", object_meta().clone()),
            ("spec", Arc::new(spec)),
            ("status", Arc::new(status)),
        ];
        Schema {
            properties: properties.map(|(name, schema)| (name.into(), schema)).into(),
            required: vec!["spec".into()],
            ..of_type("object", description)
        }
    }

    fn columns(self) -> Vec<PrinterColumn> {
        let text = |name, path| column(name, "string", path);
        let message = PrinterColumn { priority: 1, ..text("Message", ".status.message") };
        let root = |own: Vec<PrinterColumn>| {
            let shared = vec![text("Phase", ".status.phase"), text("Ready", ".status.readyComponents")];
            [shared, own, vec![message.clone()]].concat()
        };
        match self {
            Self::MarketNetwork => root(vec![text("PDS", ".status.addresses.pds")]),
            Self::Gateway => {
                root(vec![text("API", ".status.addresses.api"), text("Gateway", ".status.addresses.gateway")])
            }
            Self::MarketRequester => root(vec![column("Grace-seconds", "integer", ".spec.gracePeriodSeconds")]),
            Self::MarketBidder => root(vec![
                column("CPUs", "integer", ".spec.capacity.cpus"),
                column("Memory-MiB", "integer", ".spec.capacity.memoryMiB"),
                text("Policy", ".spec.policy.name"),
            ]),
            Self::SshGateway => root(vec![text("Address", ".status.addresses.ssh")]),
            Self::Component => vec![text("Type", ".spec.type"), text("Phase", ".status.phase"), message],
            Self::Service => vec![text("Component", ".spec.component"), text("Protocol", ".spec.protocol")],
            Self::Exposure => vec![
                text("Service", ".spec.service"),
                text("Transport", ".spec.transport"),
                text("Address", ".status.address"),
            ],
            Self::ComponentLink => vec![
                text("From", ".spec.from"),
                text("To", ".spec.to"),
                column("Accepted", "boolean", ".status.accepted"),
                message,
            ],
        }
    }
}

fn column(name: &str, type_: &str, path: &str) -> PrinterColumn {
    PrinterColumn {
        name: name.into(),
        type_: type_.into(),
        format: String::new(),
        description: String::new(),
        priority: 0,
        cell: Cell::Path(path.into()),
    }
}
