//! The resource definitions: names, schemas and printer columns.

use crate::compute_contract::{ComputeContractSpec, ComputeContractStatus};
use crate::declaration::{Declaration, EPHEMERAL_FIELDS};
use crate::nodes::ClusterRef;
use crate::rules;
use crate::secrets::ContractSecrets;
use crate::status::{CollectionStatus, Status};
use apimachinery::definition::{
    Audience, Cell, GroupResource, GroupVersionKind, Names, PrinterColumn, ResourceDefinition, Rules, Scope,
    Subresources,
};
use apimachinery::schema::convert::{Components, Converter};
use apimachinery::schema::{ListType, Schema, object_meta};
use controller_runtime::ApiKind;
use std::fmt;
use std::sync::{Arc, LazyLock};

const RESOURCES: [&str; 4] = ["infras", "ephemeralinfras", "infracollections", "computecontracts"];
/// Limits the requests that one account makes the controller repeat. The index record does that for Infra objects.
const MAX_COMPUTE_CONTRACTS: usize = 256;
pub(crate) const COLLECTION_KIND: &str = "InfraCollection";
/// The key of the index record, and the name of the only InfraCollection.
pub(crate) const SELF: &str = "self";

/// The fields of another implementation's `spec` that are refused, each with its replacement. The schema declares them,
/// because the API server would otherwise drop them and rent the VMs anyway.
pub(crate) const UNSUPPORTED_FIELDS: [(&str, &str); 2] = [
    ("record", "remove it, because the gateway publishes each object in its owner's repository"),
    ("nodes", "remove it, because a cluster rents its own nodes; spec.clusterRef publishes them"),
];

/// A kind that declares VMs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Infra,
    EphemeralInfra,
    ComputeContract,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Kind {
    /// All kinds that have records.
    pub(crate) const ALL: [Self; 2] = [Self::Infra, Self::EphemeralInfra];

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::ComputeContract]).find(|kind| kind.to_string() == name)
    }

    pub(crate) fn has_record(self) -> bool {
        Self::ALL.contains(&self)
    }

    pub(crate) fn of_collection(collection: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.collection() == collection)
    }

    /// Returns the type name of the kind's records.
    pub(crate) fn collection(self) -> &'static str {
        match self {
            Self::Infra => "computer.socialweb.infra",
            Self::EphemeralInfra => "computer.socialweb.ephemeralInfra",
            Self::ComputeContract => unreachable!("a ComputeContract has no record"),
        }
    }

    pub(crate) fn api_kind(self) -> ApiKind {
        ApiKind {
            group: api::GROUP.into(),
            version: api::VERSION.into(),
            kind: self.to_string().into(),
            plural: format!("{self}s").to_lowercase().into(),
            namespaced: false,
        }
    }

    /// Returns the schema of the fields that the object's `spec` shares with the record.
    pub(crate) fn declaration_schema(self) -> Schema {
        let mut schema = (*SCHEMAS["Declaration"]).clone();
        if self == Self::Infra {
            schema.properties.retain(|field, _| !EPHEMERAL_FIELDS.contains(&field.as_str()));
        }
        key_list(&mut schema, "contracts", "name");
        schema
    }

    fn description(self) -> &'static str {
        match self {
            Self::Infra => "VMs to rent from the compute market. It is published in the owner's repository.",
            Self::EphemeralInfra => "An Infra with a time limit.",
            Self::ComputeContract => "One VM to rent from the compute market.",
        }
    }

    fn definition(self) -> ResourceDefinition {
        let mut spec = self.declaration_schema();
        let sync = Schema {
            enum_: vec!["Both".into(), "Publish".into()],
            default: Some("Both".into()),
            ..of_type("string", "With Both, changes to the record also change this object. With Publish, they do not.")
        };
        spec.properties.insert("sync".into(), Arc::new(sync));
        let description = "The secrets of the contracts. They are not published. With any, sync acts as Publish.";
        let secrets = Schema { items: Some(SCHEMAS["ContractSecrets"].clone()), ..of_type("array", description) };
        spec.properties.insert("secrets".into(), Arc::new(secrets));
        key_list(&mut spec, "secrets", "contract");
        spec.properties.insert("clusterRef".into(), SCHEMAS["ClusterRef"].clone());
        for (field, advice) in UNSUPPORTED_FIELDS {
            let schema = Schema { preserve_unknown_fields: true, ..of_type("", &format!("Not supported; {advice}.")) };
            spec.properties.insert(field.into(), Arc::new(schema));
        }
        let mut columns = vec![
            column("Phase", ".status.phase"),
            column("Ready", ".status.readyContracts"),
            column("Synced", SYNCED_PATH),
        ];
        if self == Self::EphemeralInfra {
            columns.push(column("Expires", ".status.expiresAt"));
        }
        columns.extend([wide_column("Record", ".status.record.uri"), wide_column("Message", ".status.message")]);
        let mut schema = object_schema(self.description(), spec, "Status");
        schema.required.push("spec".into());
        definition(&self.to_string(), schema, columns, rules::INFRA)
    }
}

const SYNCED_PATH: &str = r#".status.conditions[?(@.type=="Synced")].status"#;
const SECRETS_PATH: &str = r#".status.conditions[?(@.type=="SecretsApplied")].reason"#;
pub(crate) const READY_PATH: &str = r#".status.conditions[?(@.type=="Ready")].status"#;

static SCHEMAS: LazyLock<Components> = LazyLock::new(|| {
    let mut converter = Converter::default();
    converter.add::<Declaration>();
    converter.add::<Status>();
    converter.add::<CollectionStatus>();
    converter.add::<ClusterRef>();
    converter.add::<ContractSecrets>();
    converter.add::<ComputeContractSpec>();
    converter.add::<ComputeContractStatus>();
    converter.finish()
});

/// Returns the definitions of this crate's kinds, to register with the API server.
pub fn definitions() -> Vec<ResourceDefinition> {
    static DEFINITIONS: LazyLock<[ResourceDefinition; 4]> = LazyLock::new(|| {
        [
            Kind::Infra.definition(),
            Kind::EphemeralInfra.definition(),
            collection_definition(),
            compute_contract_definition(),
        ]
    });
    [DEFINITIONS.to_vec(), crate::records::definitions(), crate::unsupported::definitions()].concat()
}

/// Returns whether [`definitions`] contains the resource.
pub fn is_own_resource(resource: &GroupResource) -> bool {
    let is_record_kind = crate::records::max_objects_per_account(resource).is_some();
    is_record_kind || (resource.group == api::GROUP && RESOURCES.contains(&resource.resource.as_str()))
}

/// Returns the number of objects of a resource that the API server must allow an account at most, if there is a limit.
pub fn max_objects_per_account(resource: &GroupResource) -> Option<usize> {
    if resource.group == api::GROUP && resource.resource == "computecontracts" {
        return Some(MAX_COMPUTE_CONTRACTS);
    }
    crate::records::max_objects_per_account(resource)
}

/// Returns the space-separated OAuth scopes for writing the records.
pub fn scopes() -> String {
    Kind::ALL.map(|kind| format!("repo:{}", kind.collection())).join(" ")
}

fn compute_contract_definition() -> ResourceDefinition {
    let kind = Kind::ComputeContract;
    let columns = vec![
        column("Phase", ".status.phase"),
        column("Secrets", SECRETS_PATH),
        column("Expires", ".status.expiresAt"),
        wide_column("Winner", ".status.winner"),
        wide_column("Message", ".status.message"),
    ];
    let mut schema =
        object_schema(kind.description(), (*SCHEMAS["ComputeContractSpec"]).clone(), "ComputeContractStatus");
    schema.required.push("spec".into());
    let mut definition = definition(&kind.to_string(), schema, columns, rules::INFRA);
    // The operator's kind in `market.socialweb.computer` has the same plural.
    definition.names.short_names = vec!["contract".into(), "contracts".into()];
    definition
}

fn collection_definition() -> ResourceDefinition {
    let description = "Makes the gateway create an object for each Infra and EphemeralInfra record of the owner.";
    let spec = Schema { is_struct: true, ..of_type("object", "It has no fields.") };
    let columns = vec![
        column("Ready", READY_PATH),
        wide_column("Writer", ".status.writer"),
        column("Message", ".status.message"),
    ];
    definition(COLLECTION_KIND, object_schema(description, spec, "CollectionStatus"), columns, rules::COLLECTION)
}

pub(crate) fn definition(
    kind: &str,
    schema: Schema,
    mut columns: Vec<PrinterColumn>,
    rules: Rules,
) -> ResourceDefinition {
    columns.push(PrinterColumn { type_: "date".into(), ..column("Age", ".metadata.creationTimestamp") });
    let verbs = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
    ResourceDefinition {
        gvk: GroupVersionKind { group: api::GROUP.into(), version: api::VERSION.into(), kind: kind.into() },
        names: Names {
            plural: format!("{kind}s").to_lowercase(),
            singular: kind.to_lowercase(),
            kind: kind.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
        },
        scope: Scope::Cluster,
        verbs: verbs.map(String::from).into(),
        schema: Arc::new(schema),
        columns,
        subresources: Subresources { status: true, ..Subresources::default() },
        audience: Audience::Workspaces,
        selectable_fields: Vec::new(),
        rules,
        kept_as: None,
        deprecation: None,
    }
}

fn object_schema(description: &str, spec: Schema, status_type: &str) -> Schema {
    schema_with_status(description, spec, (*SCHEMAS[status_type]).clone())
}

pub(crate) fn schema_with_status(description: &str, spec: Schema, mut status: Schema) -> Schema {
    key_list(&mut status, "conditions", "type");
    let properties = [
        ("apiVersion", Arc::new(of_type("string", "The API group and version."))),
        ("kind", Arc::new(of_type("string", "The kind."))),
        ("metadata", object_meta().clone()),
        ("spec", Arc::new(spec)),
        ("status", Arc::new(status)),
    ];
    Schema {
        properties: properties.map(|(name, schema)| (name.into(), schema)).into(),
        ..of_type("object", description)
    }
}

/// Makes server-side apply merge the items of a list by `key`.
fn key_list(schema: &mut Schema, field: &str, key: &str) {
    if let Some(list) = schema.properties.get_mut(field).map(Arc::make_mut) {
        list.list_type = Some(ListType::Map);
        list.list_map_keys = vec![key.into()];
    }
}

pub(crate) fn of_type(type_: &str, description: &str) -> Schema {
    Schema { type_: type_.into(), description: description.into(), ..Schema::default() }
}

/// Returns a column that only `kubectl get -o wide` shows.
pub(crate) fn wide_column(name: &str, path: &str) -> PrinterColumn {
    PrinterColumn { priority: 1, ..column(name, path) }
}

pub(crate) fn column(name: &str, path: &str) -> PrinterColumn {
    PrinterColumn {
        name: name.into(),
        type_: "string".into(),
        format: String::new(),
        description: String::new(),
        priority: 0,
        cell: Cell::Path(path.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn all_resources_are_listed() {
        for definition in definitions().iter().filter(|kind| !kind.names.plural.starts_with("unsupported")) {
            assert!(is_own_resource(&definition.group_resource()), "{}", definition.names.plural);
        }
    }

    #[test]
    fn the_lexicons_declare_the_fields_of_the_spec() {
        let lexicon = |kind: Kind| -> Value {
            let path = kind.collection().replace('.', "/");
            let text = std::fs::read(format!("{}/../../../lexicons/{path}.json", env!("CARGO_MANIFEST_DIR")));
            serde_json::from_slice(&text.unwrap()).unwrap()
        };
        let assert_declares = |definition: &Value, schema: &Schema| {
            for field in schema.properties.keys() {
                assert!(definition["properties"].get(field).is_some(), "the lexicon lacks {field}");
            }
        };
        for kind in Kind::ALL {
            assert_declares(&lexicon(kind)["defs"]["main"]["record"], &kind.declaration_schema());
        }
        for (name, type_name) in [("contract", "Contract"), ("tunnel", "Tunnel"), ("association", "Association")] {
            assert_declares(&lexicon(Kind::Infra)["defs"][name], &SCHEMAS[type_name]);
        }
    }
}
