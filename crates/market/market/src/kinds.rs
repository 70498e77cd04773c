//! The kinds in which the parties store their state.
//!
//! They are served by the operator's API, not inside tenants' clusters. Each object keeps its whole state in `status`,
//! so that one write commits it.

use apimachinery::definition::{
    Audience, Cell, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope, Subresources,
};
use apimachinery::schema::{Schema, object_meta};
use controller_runtime::ApiKind;
use jiff::Timestamp;
use market_protocol::RecordUri;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

/// The API group.
pub const GROUP: &str = "market.socialweb.computer";
const VERSION: &str = "v1alpha1";

/// A kind of the API group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An account that trades, and the state of its sign-in.
    MarketIdentity,
    /// The requester's state of one contract.
    ComputeContract,
    /// The bidder's state of one bid and the resulting contract.
    Bid,
    /// A VM that the bidder runs for a requester.
    ComputeVm,
    /// The position in an event stream, or a received message that awaits processing.
    StateSync,
}

/// Returns the definitions to register with the API server.
pub fn definitions() -> Vec<ResourceDefinition> {
    [Kind::MarketIdentity, Kind::ComputeContract, Kind::Bid, Kind::ComputeVm, Kind::StateSync]
        .map(Kind::definition)
        .into()
}

impl Kind {
    /// Returns the names by which a client addresses the kind.
    pub fn api_kind(self) -> ApiKind {
        let (kind, plural) = match self {
            Self::MarketIdentity => ("MarketIdentity", "marketidentities"),
            Self::ComputeContract => ("ComputeContract", "computecontracts"),
            Self::Bid => ("Bid", "bids"),
            Self::ComputeVm => ("ComputeVM", "computevms"),
            Self::StateSync => ("StateSync", "statesyncs"),
        };
        ApiKind {
            group: GROUP.into(),
            version: VERSION.into(),
            kind: kind.into(),
            plural: plural.into(),
            namespaced: false,
        }
    }

    /// Returns whether deleting an object of this kind, or setting its `spec.release`, ends its contract.
    pub(crate) fn is_releasable(self) -> bool {
        matches!(self, Self::ComputeContract | Self::ComputeVm)
    }

    fn definition(self) -> ResourceDefinition {
        let ApiKind { kind, plural, .. } = self.api_kind();
        let mut columns = self.columns();
        columns.push(column("Age", "date", ".metadata.creationTimestamp"));
        ResourceDefinition {
            gvk: GroupVersionKind { group: GROUP.into(), version: VERSION.into(), kind: kind.to_string() },
            names: Names {
                plural: plural.into(),
                singular: kind.to_lowercase(),
                kind: kind.into(),
                short_names: Vec::new(),
                categories: vec!["market".into()],
            },
            scope: Scope::Cluster,
            verbs: ["create", "delete", "get", "list", "patch", "update", "watch"].map(String::from).into(),
            schema: Arc::new(self.schema()),
            columns,
            subresources: Subresources::default(),
            // Served in the management APIs, and not in tenants' clusters.
            audience: Audience::Workspaces,
            selectable_fields: Vec::new(),
            rules: Rules::default(),
            kept_as: None,
            deprecation: None,
        }
    }

    fn schema(self) -> Schema {
        let of_type = |type_: &str, description: &str| Schema {
            type_: type_.into(),
            description: description.into(),
            ..Schema::default()
        };
        let description = match self {
            Self::MarketIdentity => "An account that trades on the compute market.",
            Self::ComputeContract => "The rental of one VM from the compute market.",
            Self::Bid => "A bid on a request for a VM, and the resulting rental.",
            Self::ComputeVm => "A VM that this bidder runs for a requester.",
            Self::StateSync => "The position in an event stream, or a received message that awaits processing.",
        };
        let status = of_type("object", "The state. The server reads it only at startup; do not edit it.");
        let mut properties = vec![
            ("apiVersion", Arc::new(of_type("string", "The API group and version."))),
            ("kind", Arc::new(of_type("string", "The kind."))),
            ("metadata", object_meta().clone()),
            ("status", Arc::new(Schema { preserve_unknown_fields: true, map_atomic: true, ..status })),
        ];
        if self.is_releasable() {
            let release = of_type("boolean", "Ends the contract and destroys its VM. This cannot be undone.");
            let fields = [("release".into(), Arc::new(release))].into();
            let spec = Schema { properties: fields, ..of_type("object", "The operator's instructions.") };
            properties.push(("spec", Arc::new(spec)));
        }
        Schema {
            properties: properties.into_iter().map(|(name, schema)| (name.into(), schema)).collect(),
            ..of_type("object", description)
        }
    }

    fn columns(self) -> Vec<PrinterColumn> {
        let text = |name, path| column(name, "string", path);
        let computed = |name, cell| PrinterColumn { cell: Cell::Function(cell), ..text(name, "") };
        // The requester is the author of the RFP.
        let requester = computed("Requester", |object, _| author(&object["status"]["rfp"]));
        let message = PrinterColumn { priority: 1, ..text("Message", ".status.message") };
        match self {
            Self::MarketIdentity => vec![
                text("DID", ".status.did"),
                text("Handle", ".status.handle"),
                text("Role", ".status.role"),
                text("Phase", ".status.phase"),
                message,
            ],
            Self::ComputeContract => vec![
                requester,
                computed("Step", |object, _| current_step(object)),
                computed("Winner", |object, _| author(&object["status"]["winner"]["bid"]["reference"])),
                text("Outcome", ".status.outcome"),
                computed("Expires", |object, _| earliest_time(&contract_expiries(&object["status"]))),
                message,
            ],
            Self::Bid => vec![
                requester,
                text("Phase", ".status.phase"),
                column("CPUs", "integer", ".status.resources.cpus"),
                column("Memory-MiB", "integer", ".status.resources.memoryMib"),
                computed("Expires", |object, _| earliest_time(&[&object["status"]["lifetime"]["expiresAt"]])),
            ],
            Self::ComputeVm => vec![
                text("Requester", ".status.requester"),
                text("Phase", ".status.phase"),
                column("CPUs", "integer", ".status.cpus"),
                column("Memory-MiB", "integer", ".status.memoryMib"),
            ],
            Self::StateSync => vec![
                text("Type", ".status.type"),
                text("Source", ".status.source"),
                column("Cursor", "integer", ".status.cursor"),
                text("Record", ".status.message.reference.uri"),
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

/// Returns the account that published the referenced record.
fn author(reference: &Value) -> Value {
    json!(RecordUri::deserialize(&reference["uri"]).ok().map(|uri| uri.repo))
}

/// Returns the ends that a contract's request and its winning bid state.
fn contract_expiries(status: &Value) -> [&Value; 2] {
    [&status["requestedExpiry"], &status["winner"]["bid"]["expiresAt"]]
}

/// Formats the earliest of the times that are present.
fn earliest_time(times: &[&Value]) -> Value {
    let earliest = times.iter().filter_map(|time| Timestamp::deserialize(*time).ok()).min();
    json!(earliest.map(|time| format!("{time:.0}")))
}

fn current_step(contract: &Value) -> Value {
    let latest = contract["status"]["history"].as_array().and_then(|history| history.last());
    latest.map(|transition| transition["step"].clone()).unwrap_or_default()
}
