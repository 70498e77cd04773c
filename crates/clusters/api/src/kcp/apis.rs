//! The kinds of `apis.kcp.io`, with which one logical cluster offers APIs to others.
//!
//! A *provider* describes each resource in an [`APIResourceSchema`] and offers a set of them in an [`APIExport`]. A
//! *consumer* creates an [`APIBinding`], and then serves those resources. The provider's controller reaches the objects
//! of all consumers through the export's *virtual workspace*, a URL that behaves like an API server.

mod definitions;
mod rules;
#[cfg(test)]
mod tests;
mod v1alpha1;

pub use definitions::definitions;
pub use rules::{schema_field, to_crd};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceColumnDefinition, CustomResourceConversion, CustomResourceDefinitionNames,
    CustomResourceSubresources, SelectableField,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelectorRequirement, ObjectMeta};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// API group.
pub const GROUP: &str = "apis.kcp.io";
/// The `apiVersion` in which APIExports and APIBindings are stored.
pub const API_VERSION: &str = "apis.kcp.io/v1alpha2";
/// The verbs that a permission claim can name, apart from `*`.
pub const VERBS: [&str; 8] = ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
/// Maximum number of resources in one APIExport.
pub(crate) const MAX_RESOURCES: usize = 50;
/// Maximum number of permission claims in one APIExport or APIBinding.
pub(crate) const MAX_CLAIMS: usize = 40;

/// One immutable revision of a resource's definition. Its name is `<revision>.<plural>.<group>`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIResourceSchema {
    /// `apis.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `APIResourceSchema`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The definition. Immutable.
    pub spec: APIResourceSchemaSpec,
}

/// The definition of a resource, with the fields of a CustomResourceDefinition.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIResourceSchemaSpec {
    /// API group of the resource.
    pub group: String,
    /// Names of the resource and its kind.
    pub names: CustomResourceDefinitionNames,
    /// `Namespaced` or `Cluster`.
    pub scope: String,
    /// The versions. Exactly one is the storage version.
    pub versions: Vec<APIResourceVersion>,
    /// The format of object names. Only `DNS1123Subdomain` is supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_validation: Option<String>,
    /// Conversion between the versions. A webhook must be given by URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<CustomResourceConversion>,
}

/// One version of a resource.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIResourceVersion {
    /// Version name, such as `v1`.
    pub name: String,
    /// Whether the API serves this version.
    pub served: bool,
    /// Whether objects are stored in this version.
    pub storage: bool,
    /// Whether requests for this version get a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deprecated: Option<bool>,
    /// Replaces the default deprecation warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deprecation_warning: Option<String>,
    /// The structural OpenAPI v3 schema, which a CRD has in `schema.openAPIV3Schema`.
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub schema: Value,
    /// The `status` and `scale` subresources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subresources: Option<CustomResourceSubresources>,
    /// Columns for `kubectl get`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_printer_columns: Vec<CustomResourceColumnDefinition>,
    /// Fields that field selectors can use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub selectable_fields: Vec<SelectableField>,
}

/// A set of resources that other logical clusters can bind.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIExport {
    /// `apis.kcp.io/v1alpha2`.
    pub api_version: String,
    /// `APIExport`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// Desired state.
    #[serde(default)]
    pub spec: APIExportSpec,
    /// Observed state.
    #[serde(default)]
    pub status: APIExportStatus,
}

/// The resources of an export, and the access that its provider requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct APIExportSpec {
    /// The exported resources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<ResourceSchema>,
    /// Requests for access to other resources of the consumers. Each consumer accepts or rejects them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permission_claims: Vec<PermissionClaim>,
    /// Not supported. The identity is derived from the export's logical cluster and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub identity: Option<Value>,
    /// Not supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub maximal_permission_policy: Option<Value>,
}

/// An exported resource.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct ResourceSchema {
    /// Plural name of the resource.
    pub name: String,
    /// API group of the resource.
    pub group: String,
    /// Name of an APIResourceSchema in the export's logical cluster.
    pub schema: String,
    /// How the objects are stored. Only `crd: {}`, the default, is supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub storage: Option<Value>,
}

/// A provider's request for access to a resource that it does not export.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PermissionClaim {
    /// API group of the resource. Empty for the core group.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Plural name of the resource.
    pub resource: String,
    /// The verbs, or `*` for all.
    pub verbs: Vec<String>,
    /// For a resource of another APIExport, that export's `status.identityHash`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub identity_hash: String,
    /// The selector with which the default bindings of a WorkspaceType accept the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_selector: Option<PermissionClaimSelector>,
}

impl PermissionClaim {
    /// Whether the claim includes a verb.
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().any(|claimed| claimed == verb || claimed == "*")
    }

    /// Whether both claims are for the same resource.
    pub fn has_same_resource(&self, other: &Self) -> bool {
        self.group == other.group && self.resource == other.resource && self.identity_hash == other.identity_hash
    }
}

/// The objects to which an accepted claim applies. Set either `matchAll` or a label selector.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PermissionClaimSelector {
    /// Selects all objects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub match_all: bool,
    /// Labels that the objects must have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub match_labels: BTreeMap<String, String>,
    /// Requirements on the objects' labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub match_expressions: Vec<LabelSelectorRequirement>,
}

/// The observed state of an export. The API server sets all fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIExportStatus {
    /// Distinguishes the export's resources from those of other exports with the same names.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub identity_hash: String,
    /// The URL of the virtual workspace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_workspaces: Vec<Endpoint>,
    /// Conditions: `IdentityValid`, `VirtualWorkspaceURLsReady`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// The address of a virtual workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Clients append `/clusters/*`, or `/clusters/<name>` for one consumer.
    pub url: String,
}

/// Serves the resources of an APIExport in this logical cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIBinding {
    /// `apis.kcp.io/v1alpha2`.
    pub api_version: String,
    /// `APIBinding`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// Desired state.
    pub spec: APIBindingSpec,
    /// Observed state.
    #[serde(default)]
    pub status: APIBindingStatus,
}

/// The export to bind, and the consumer's decisions on its claims.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct APIBindingSpec {
    /// The export. Immutable.
    pub reference: BindingReference,
    /// Decisions on the export's claims. A claim without a decision grants nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permission_claims: Vec<AcceptablePermissionClaim>,
}

/// The target of a binding.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct BindingReference {
    /// The APIExport.
    pub export: ExportReference,
}

/// Identifies an APIExport.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct ExportReference {
    /// The path or name of the export's logical cluster, such as `root:shop`. Defaults to the referring object's.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// Name of the APIExport.
    pub name: String,
}

/// A claim, limited to some objects.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct ScopedPermissionClaim {
    /// The resource and the verbs.
    #[serde(flatten)]
    pub claim: PermissionClaim,
    /// The objects.
    pub selector: PermissionClaimSelector,
}

/// A consumer's decision on a claim.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct AcceptablePermissionClaim {
    /// The resource, the verbs and the objects.
    #[serde(flatten)]
    pub scoped: ScopedPermissionClaim,
    /// `Accepted` or `Rejected`.
    pub state: ClaimState,
}

/// Whether a claim grants access.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum ClaimState {
    /// The provider gets the access.
    Accepted,
    /// The provider gets no access.
    #[default]
    Rejected,
}

/// The observed state of a binding. The API server sets all fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct APIBindingStatus {
    /// `Bound`. A binding that cannot be completed is rejected.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// Name of the export's logical cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub api_export_cluster_name: String,
    /// The resources that this logical cluster serves through the binding.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bound_resources: Vec<BoundAPIResource>,
    /// The access that the provider has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applied_permission_claims: Vec<ScopedPermissionClaim>,
    /// The access that the provider requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub export_permission_claims: Vec<PermissionClaim>,
    /// Conditions: `Ready`, `APIExportValid`, `BindingUpToDate`, `PermissionClaimsValid`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A resource that a binding serves.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BoundAPIResource {
    /// API group.
    pub group: String,
    /// Plural name.
    pub resource: String,
    /// The current definition.
    pub schema: BoundAPIResourceSchema,
    /// Every version in which objects may be stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage_versions: Vec<String>,
}

/// Identifies the APIResourceSchema of a bound resource.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BoundAPIResourceSchema {
    /// Its name.
    pub name: String,
    /// Its UID.
    #[serde(rename = "UID")]
    pub uid: String,
    /// The identity of the export.
    pub identity_hash: String,
}

/// Publishes the URL of an export's virtual workspace, for controller frameworks that read it from this kind.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct APIExportEndpointSlice {
    /// `apis.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `APIExportEndpointSlice`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// Desired state.
    pub spec: APIExportEndpointSliceSpec,
    /// Observed state.
    #[serde(default)]
    pub status: APIExportEndpointSliceStatus,
}

/// The export whose URL is published.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct APIExportEndpointSliceSpec {
    /// An APIExport in the same logical cluster.
    pub export: ExportReference,
}

/// The observed state of an endpoint slice. The API server sets it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub(crate) struct APIExportEndpointSliceStatus {
    /// The URL of the virtual workspace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<Endpoint>,
}
