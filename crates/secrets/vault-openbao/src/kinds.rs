//! The OpenBaoServer and RemoteOpenBao kinds. A process has at most one such object, named [`OBJECT_NAME`], in the
//! operator's root workspace.

mod definitions;
mod validation;

pub use definitions::{remote_definition, server_definition};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The name of the only object of either kind.
pub(crate) const OBJECT_NAME: &str = "default";

/// The OpenBao server that this process runs. Its spec declares the server's configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OpenBaoServer {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `OpenBaoServer`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The declared configuration.
    #[serde(default)]
    pub spec: OpenBaoServerSpec,
    /// Observed state.
    #[serde(default)]
    pub status: OpenBaoServerStatus,
}

/// The declared configuration of a server. Items that were never declared are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OpenBaoServerSpec {
    /// Secrets engines. Removing one from this list leaves it mounted, with its data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<Mount>,
    /// ACL policies. Removing one from this list deletes it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Policy>,
    /// Auth methods. Removing one from this list disables it, which revokes its tokens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub auth_methods: Vec<Mount>,
}

/// A secrets engine or an auth method.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Mount {
    /// The path at which it is enabled.
    pub path: String,
    /// The plugin, such as `kv-v2`, `pki`, `transit`, `approle` or `jwt`.
    #[serde(rename = "type")]
    pub type_: String,
    /// A description for humans.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The plugin's mount options.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    /// The default lifetime of its leases, tokens and certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_lease_seconds: Option<i64>,
    /// The maximum lifetime of its leases, tokens and certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_lease_seconds: Option<i64>,
    /// For `pki`: the common name of a root CA, which is generated if the engine has no issuer. It is valid for the
    /// maximum lifetime.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub root_common_name: String,
    /// Roles and other settings, which are written in this order. Removing one from this list deletes it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
}

/// The content of one readable API path below a mount.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Setting {
    /// The path relative to the mount, such as `config` or `roles/web`.
    pub path: String,
    /// The parameters, as for `bao write`. They are not encrypted, so they must not contain secrets.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[schemars(schema_with = "free_form_object")]
    pub data: Map<String, Value>,
}

fn free_form_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

/// An ACL policy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Policy {
    /// Its name.
    pub name: String,
    /// Its rules, in HCL.
    pub rules: String,
}

/// The observed state of a server that this process runs. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct OpenBaoServerStatus {
    /// The server's URL.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// OpenBao's version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The API paths that are deleted when they are removed from the spec.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub managed_paths: Vec<String>,
    /// Conditions: `Reachable`, `Unsealed`, `Authenticated`, `Authorized`, `Ready`, `Synced`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// The OpenBao server of another party, in which this process keeps its secrets. The process writes this object from
/// its flags, and reverts changes to it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RemoteOpenBao {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `RemoteOpenBao`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// The connection's settings.
    pub spec: RemoteOpenBaoSpec,
    /// Observed state.
    #[serde(default)]
    pub status: RemoteOpenBaoStatus,
}

/// The settings of the connection to a remote server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RemoteOpenBaoSpec {
    /// The server's URL.
    pub address: String,
    /// `Token`, `AppRole` or `JWT`.
    pub auth_method: String,
    /// The KV v2 engine, and the path in it below which the secrets are stored.
    pub kv_path: String,
}

/// The observed state of a remote server. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RemoteOpenBaoStatus {
    /// OpenBao's version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// Conditions: `Reachable`, `Unsealed`, `Authenticated`, `Authorized`, `Ready`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
