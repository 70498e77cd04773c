//! Workspaces, their types and the LogicalCluster singleton: the groups `tenancy.kcp.io` and `core.kcp.io`.
//!
//! A *workspace* is an isolated API that can contain Clusters and further workspaces. Its *path*, such as `root:a:b`,
//! lists the names of the Workspace objects that lead to it.
//!
//! [`Workspace`] has every field of the kind. [`crate::Workspace`] is a smaller view of the same objects, with the
//! fields that describe an account.

pub(crate) mod definitions;
mod rules;
mod workspace_type;

pub use workspace_type::{
    ExportReference, TypeExtension, TypeSelector, VirtualWorkspace, WorkspaceType, WorkspaceTypeSpec,
    WorkspaceTypeStatus,
};

use crate::TENANCY_GROUP;
use crate::account::ROOT;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use k8s_openapi::{ClusterResourceScope, Metadata, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The API group of [`LogicalCluster`].
pub const CORE_GROUP: &str = "core.kcp.io";
/// The name of the one [`LogicalCluster`] in a workspace.
pub const LOGICAL_CLUSTER_NAME: &str = "cluster";
/// The LogicalCluster annotation with the workspace's path.
pub const PATH_ANNOTATION: &str = "kcp.io/path";
/// The LogicalCluster annotation with the workspace's type, as `<path>:<name>`.
pub const TYPE_ANNOTATION: &str = "internal.tenancy.kcp.io/type";
/// The LogicalCluster label that repeats `status.phase`.
pub const PHASE_LABEL: &str = "tenancy.kcp.io/phase";
/// The CRD annotation that, with the value `true`, allows Workspaces to mount objects of that kind.
pub const IS_MOUNT_ANNOTATION: &str = "experimental.tenancy.kcp.io/is-mount";
/// The path prefix of the API for initializers. The initializer's name follows it.
pub const INITIALIZING_PREFIX: &str = "/services/initializingworkspaces/";

/// The type of a workspace that specifies none and whose parent's type has no default.
pub const UNIVERSAL_TYPE: &str = "universal";
/// The types that exist in `root` without a WorkspaceType object. `root` is the type of `root` itself.
pub const BUILT_IN_TYPES: [&str; 4] = [ROOT, UNIVERSAL_TYPE, "organization", "team"];
/// Maximum number of workspaces in a path after `root`.
pub const MAX_DEPTH: usize = 8;
/// Maximum number of items in each list of a WorkspaceType, of types that one type extends, and of default bindings.
pub const MAX_TYPE_ITEMS: usize = 16;

/// The values of `status.phase`.
pub mod phase {
    /// The workspace has initializers, or its mount target is not ready yet.
    pub const INITIALIZING: &str = "Initializing";
    /// The workspace serves requests.
    pub const READY: &str = "Ready";
    /// The account is suspended, or the mount target is missing or not ready.
    pub const UNAVAILABLE: &str = "Unavailable";
    /// The workspace and its contents are being deleted.
    pub const TERMINATING: &str = "Terminating";
}

/// The label that a LogicalCluster has while it waits for `initializer`.
pub fn initializer_label(initializer: &str) -> String {
    format!("initializer.internal.kcp.io/{}", crate::account::hash(initializer, 32))
}

/// Whether `text` is `root`, or `root` followed by DNS labels that are separated by colons.
pub fn is_path(text: &str) -> bool {
    let mut names = text.split(':');
    names.next() == Some(ROOT) && names.all(|name| apimachinery::validation::dns1123_label(name).is_empty())
}

/// An isolated API that can contain Clusters and further Workspaces. A Workspace in `root` is an account.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Workspace {
    /// `tenancy.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `Workspace`.
    pub kind: String,
    /// Standard object's metadata. The annotations of an account hold its owner and its limits.
    pub metadata: ObjectMeta,
    /// Desired state. Immutable.
    #[serde(default)]
    pub spec: WorkspaceSpec,
    /// Observed state.
    #[serde(default)]
    pub status: WorkspaceStatus,
}

/// The desired state of a workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct WorkspaceSpec {
    /// The WorkspaceType. Defaults to the default child type of the parent's type, or else to `root:universal`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub type_: Option<TypeReference>,
    /// Name of the workspace's logical cluster. The API server sets it at creation. A mount has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The URL of the workspace. The API server sets it.
    #[serde(default, rename = "URL", skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Serves another API at the workspace's path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<Mount>,
    /// Not supported. Must be absent or empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<Unsupported>,
}

/// An object that kcp defines and this server rejects.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct Unsupported {}

/// Identifies a WorkspaceType.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub struct TypeReference {
    /// Name of the WorkspaceType.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Path of the workspace that contains it. If absent, the nearest type with this name is used: first in the
    /// workspace of the referring object, then in its ancestors.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub path: String,
}

impl TypeReference {
    /// Parses `<path>:<name>`.
    pub fn parse(text: &str) -> Option<Self> {
        text.rsplit_once(':').map(|(path, name)| Self { name: name.to_owned(), path: path.to_owned() })
    }
}

impl std::fmt::Display for TypeReference {
    /// Writes `<path>:<name>`, which is also the name of the type's initializer.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.path.is_empty() { f.write_str(&self.name) } else { write!(f, "{}:{}", self.path, self.name) }
    }
}

/// The API that a workspace's path leads to.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct Mount {
    /// A Cluster, or a custom object whose CRD has the annotation `experimental.tenancy.kcp.io/is-mount: "true"`.
    #[serde(rename = "ref")]
    pub reference: MountReference,
}

/// Identifies an object in the workspace that contains the Workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MountReference {
    /// API group and version of the object.
    pub api_version: String,
    /// Kind of the object.
    pub kind: String,
    /// Name of the object.
    pub name: String,
    /// Namespace of the object, if its kind is namespaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// The observed state of a workspace. The API server sets it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub struct WorkspaceStatus {
    /// `Initializing`, `Ready`, `Unavailable` or `Terminating`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The initializers that the workspace is waiting for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initializers: Vec<String>,
    /// Conditions: `Ready`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Describes the workspace that contains it. Each workspace has one, named `cluster`, which the API server maintains.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogicalCluster {
    /// `core.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `LogicalCluster`.
    pub kind: String,
    /// Standard object's metadata. The annotation `kcp.io/path` holds the workspace's path.
    pub metadata: ObjectMeta,
    /// The origin of the workspace. Immutable.
    #[serde(default)]
    pub spec: LogicalClusterSpec,
    /// Observed state.
    #[serde(default)]
    pub status: LogicalClusterStatus,
}

/// The origin of a workspace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub(crate) struct LogicalClusterSpec {
    /// The Workspace object. Absent in `root`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<LogicalClusterOwner>,
    /// The initializers at creation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initializers: Vec<String>,
}

/// Identifies the Workspace object of a logical cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogicalClusterOwner {
    /// `tenancy.kcp.io/v1alpha1`.
    pub api_version: String,
    /// `workspaces`.
    pub resource: String,
    /// Name of the Workspace.
    pub name: String,
    /// Name of the logical cluster that contains the Workspace.
    pub cluster: String,
    /// UID of the Workspace.
    pub uid: String,
}

/// The observed state of a logical cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
pub(crate) struct LogicalClusterStatus {
    /// The URL of the workspace.
    #[serde(default, rename = "URL", skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The phase of the Workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The initializers that have not finished. Each removes its own name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub initializers: Vec<String>,
}

/// Implements the `k8s_openapi` traits for a cluster-scoped kind in version `v1alpha1`.
macro_rules! resource {
    ($kind:ident, $group:expr, $api_version:literal, $plural:literal) => {
        impl Resource for $kind {
            const API_VERSION: &'static str = $api_version;
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = crate::VERSION;
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = ClusterResourceScope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

resource!(Workspace, TENANCY_GROUP, "tenancy.kcp.io/v1alpha1", "workspaces");
resource!(WorkspaceType, TENANCY_GROUP, "tenancy.kcp.io/v1alpha1", "workspacetypes");
resource!(LogicalCluster, CORE_GROUP, "core.kcp.io/v1alpha1", "logicalclusters");
