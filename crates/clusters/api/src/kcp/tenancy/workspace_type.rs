//! The `WorkspaceType` kind: a template for new workspaces, with rules about where they can be created.

use super::{TypeReference, Unsupported};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A template for new workspaces. Changing it does not change existing workspaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WorkspaceType {
    /// `tenancy.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `WorkspaceType`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The template.
    #[serde(default)]
    pub spec: WorkspaceTypeSpec,
    /// Observed state.
    #[serde(default)]
    pub status: WorkspaceTypeStatus,
}

/// The template for workspaces of one type.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WorkspaceTypeSpec {
    /// If true, a new workspace is Initializing until a controller removes the initializer `<path>:<name>` of this
    /// type from its LogicalCluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub initializer: bool,
    /// Other types whose initializers, labels, limits and bindings this type includes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extend: Option<TypeExtension>,
    /// Labels that are added to a new Workspace, unless it has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub additional_workspace_labels: BTreeMap<String, String>,
    /// The type of a child workspace that specifies none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_child_workspace_type: Option<TypeReference>,
    /// Restricts the types of child workspaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_allowed_children: Option<TypeSelector>,
    /// Restricts the type of the parent workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_allowed_parents: Option<TypeSelector>,
    /// The APIExports that a new workspace binds.
    #[serde(default, rename = "defaultAPIBindings", skip_serializing_if = "Vec::is_empty")]
    pub default_api_bindings: Vec<ExportReference>,
    /// Only `InitializeOnly`, the default, is supported: the bindings are created once, with the workspace.
    #[serde(default, rename = "defaultAPIBindingLifecycle", skip_serializing_if = "Option::is_none")]
    pub default_api_binding_lifecycle: Option<String>,
    /// Not supported. Must be false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminator: bool,
    /// Not supported. Must be empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authentication_configurations: Vec<Unsupported>,
    /// Not supported. Must be empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initializer_permissions: Vec<Unsupported>,
    /// Not supported. Must be empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub terminator_permissions: Vec<Unsupported>,
}

/// The types that a type extends.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct TypeExtension {
    /// The extended types. Their own extensions are included too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<TypeReference>,
}

/// A set of types. It includes every type that extends one of its members.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct TypeSelector {
    /// If true, the set is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub none: bool,
    /// The members. Each needs a path. If the list is empty and `none` is false, the set contains every type.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<TypeReference>,
}

/// Identifies an APIExport.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct ExportReference {
    /// Path of the workspace that contains the export. Defaults to the workspace of the WorkspaceType.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// Name of the APIExport.
    pub export: String,
}

/// The observed state of a WorkspaceType. The API server sets it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WorkspaceTypeStatus {
    /// The API for the type's initializer, if it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub virtual_workspaces: Vec<VirtualWorkspace>,
}

/// An API that spans several workspaces.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct VirtualWorkspace {
    /// The base URL. `/clusters/*` or `/clusters/<name>` follows it.
    pub url: String,
    /// `initializing`.
    #[serde(rename = "type")]
    pub type_: String,
}
