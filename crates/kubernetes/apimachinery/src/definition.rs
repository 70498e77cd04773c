//! [`ResourceDefinition`] describes a kind to the API server's generic handlers.
//!
//! Built-in kinds, custom resources and this project's own kinds are all described by this one type; there is no
//! handler per resource.

use crate::schema::Schema;
use std::sync::Arc;

/// Group, version and kind of an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupVersionKind {
    /// API group; empty for core.
    pub group: String,
    /// Version.
    pub version: String,
    /// Kind, CamelCase.
    pub kind: String,
}

impl GroupVersionKind {
    /// `group/version`, or `version` for the core group, as in `apiVersion`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }
}

/// API group and plural resource name; identifies a kind's storage.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupResource {
    /// API group; empty for core.
    pub group: String,
    /// Plural, lower case.
    pub resource: String,
}

impl GroupResource {
    /// Whether this is the Event resource of either API group.
    pub fn is_events(&self) -> bool {
        self.resource == "events" && matches!(self.group.as_str(), "" | "events.k8s.io")
    }
}

impl std::fmt::Display for GroupResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.group.is_empty() { f.write_str(&self.resource) } else { write!(f, "{}.{}", self.resource, self.group) }
    }
}

/// Whether objects live in a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Cluster-scoped.
    Cluster,
    /// Namespace-scoped.
    Namespaced,
}

/// Which logical clusters serve a kind. One server hosts many logical clusters, each an isolated Kubernetes API with
/// its own objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every logical cluster.
    Every,
    /// Only workspaces: the logical clusters in which users manage this project's own kinds, such as Cluster. The
    /// clusters that run workloads do not serve the kind.
    Workspaces,
}

/// The names of a kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// Plural, lower case: the path segment.
    pub plural: String,
    /// Singular, lower case.
    pub singular: String,
    /// CamelCase.
    pub kind: String,
    /// Short names such as `po`.
    pub short_names: Vec<String>,
    /// Categories such as `all`.
    pub categories: Vec<String>,
}

/// A column of a `Table`.
#[derive(Clone, Debug)]
pub struct PrinterColumn {
    /// Heading.
    pub name: String,
    /// OpenAPI type: `string`, `integer`, `date` ...
    pub type_: String,
    /// OpenAPI format: `name` marks the identifying column.
    pub format: String,
    /// Shown by `kubectl explain`-like clients.
    pub description: String,
    /// Zero is always shown; higher only in wide output.
    pub priority: i32,
    /// How the cell is computed.
    pub cell: Cell,
}

/// How a printer column's cell is computed.
#[derive(Clone)]
pub enum Cell {
    /// A simple JSON path (`.spec.replicas`), as in a CustomResourceDefinition.
    Path(String),
    /// A function of the object and the current time.
    Function(fn(&serde_json::Value, jiff::Timestamp) -> serde_json::Value),
}

impl std::fmt::Debug for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Path(path) => write!(f, "Path({path})"),
            Self::Function(_) => f.write_str("Function"),
        }
    }
}

/// The subresources of a kind.
#[derive(Clone, Debug, Default)]
pub struct Subresources {
    /// Whether `/status` exists. If so, writes to the main resource ignore `status`.
    pub status: bool,
    /// `scale`, with the JSON paths it maps to.
    pub scale: Option<Scale>,
    /// Other subresources, such as `log`, `exec`, `binding`, `eviction`, `token` and `kubeconfig`.
    pub connect: Vec<ConnectSubresource>,
    /// Update logic for the entries of `connect` that modify the object itself, such as `approval`.
    pub edits: Vec<Edit>,
}

/// A subresource that reads and updates part of its parent object.
#[derive(Clone, Copy)]
pub struct Edit {
    /// Path segment.
    pub name: &'static str,
    /// Resets all fields of `new` that the subresource cannot modify to their values in `old`.
    pub keep: fn(new: &mut serde_json::Value, old: &serde_json::Value),
    /// Validates the change. Replaces the kind's update validation; the resulting object is still validated on its own.
    pub validate: fn(new: &serde_json::Value, old: &serde_json::Value) -> Vec<crate::status::FieldError>,
}

impl std::fmt::Debug for Edit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Edit").field("name", &self.name).finish_non_exhaustive()
    }
}

/// JSON paths of a `scale` subresource.
#[derive(Clone, Debug)]
pub struct Scale {
    /// `.spec.replicas`
    pub spec_replicas: String,
    /// `.status.replicas`
    pub status_replicas: String,
    /// A label selector, as an object or a string, at `.spec.selector` for built-in kinds.
    pub selector: Option<String>,
}

/// A subresource with a dedicated handler.
#[derive(Clone, Debug)]
pub struct ConnectSubresource {
    /// Path segment.
    pub name: String,
    /// The kind reported in discovery.
    pub kind: GroupVersionKind,
    /// Discovery verbs: `get`, `create` ...
    pub verbs: Vec<String>,
}

/// Describes one version of a kind.
#[derive(Clone, Debug)]
pub struct ResourceDefinition {
    /// Group, version and kind.
    pub gvk: GroupVersionKind,
    /// Names.
    pub names: Names,
    /// Scope.
    pub scope: Scope,
    /// Verbs of discovery, sorted: `create delete deletecollection get list patch update watch`.
    pub verbs: Vec<String>,
    /// Structural schema with list types, map keys, patch strategies and descriptions.
    pub schema: Arc<Schema>,
    /// Table columns for `kubectl get`.
    pub columns: Vec<PrinterColumn>,
    /// Subresources.
    pub subresources: Subresources,
    /// Which logical clusters serve it.
    pub audience: Audience,
    /// Field selector paths besides `metadata.name` and `metadata.namespace`, such as
    /// `spec.nodeName`.
    pub selectable_fields: Vec<String>,
    /// Defaulting and validation hooks.
    pub rules: Rules,
    /// Conversion to the storage version; `None` if this version is stored directly.
    pub kept_as: Option<StorageConversion>,
    /// Deprecation warning returned for every request to this version.
    pub deprecation: Option<String>,
}

/// Converts between a served version and the storage version, which may be in another group. Both functions set
/// `apiVersion` and `kind` and preserve everything that the target can represent.
#[derive(Clone)]
pub struct StorageConversion {
    /// The storage version.
    pub gvk: GroupVersionKind,
    /// Converts an object to the storage version.
    pub keep: fn(&mut serde_json::Value),
    /// Converts an object from the storage version.
    pub show: fn(&mut serde_json::Value),
}

impl std::fmt::Debug for StorageConversion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StorageConversion").field("gvk", &self.gvk).finish_non_exhaustive()
    }
}

/// Validates `new`. `old` is the stored object on update and `None` on create.
pub type Validate = fn(new: &serde_json::Value, old: Option<&serde_json::Value>) -> Vec<crate::status::FieldError>;

/// Returns the validation errors of `new` that `old` does not have (ratcheting), so that stored objects can still be
/// updated after validation becomes stricter.
pub fn new_violations(
    validate: Validate,
    new: &serde_json::Value,
    old: Option<&serde_json::Value>,
) -> Vec<crate::status::FieldError> {
    let mut errors = validate(new, old);
    if let Some(old) = old.filter(|_| !errors.is_empty()) {
        let old_errors = validate(old, None);
        errors.retain(|error| !old_errors.contains(error));
    }
    errors
}

/// Pure hooks that run on every write after schema defaulting, in the order `default`, `prepare`, `validate`. On
/// create, the object already has its final name and UID.
#[derive(Clone, Copy, Default)]
pub struct Rules {
    /// Applies defaults that the schema cannot express.
    pub default: Option<fn(&mut serde_json::Value)>,
    /// Initializes server-managed fields such as `status` on create, and carries protected fields over from `old` on
    /// update.
    pub prepare: Option<fn(new: &mut serde_json::Value, old: Option<&serde_json::Value>)>,
    /// Returns every violation.
    pub validate: Option<Validate>,
}

impl std::fmt::Debug for Rules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rules").finish_non_exhaustive()
    }
}

impl ResourceDefinition {
    /// Group and plural.
    pub fn group_resource(&self) -> GroupResource {
        GroupResource { group: self.gvk.group.clone(), resource: self.names.plural.clone() }
    }

    /// Looks up an [`Edit`] subresource by name.
    pub fn edit(&self, name: &str) -> Option<&Edit> {
        self.subresources.edits.iter().find(|edit| edit.name == name)
    }

    /// Whether the garbage collector handles this kind, which enables foreground and orphan deletion. Excludes Events,
    /// as upstream does, and this project's own kinds, whose controllers handle deletion.
    pub fn is_collected(&self) -> bool {
        self.audience == Audience::Every && !self.group_resource().is_events()
    }

    /// Whether the kind is one of Kubernetes' own: wrong types are then decoding errors, and strategic
    /// merge patches are accepted.
    pub fn is_built_in(&self) -> bool {
        self.schema.component.as_deref().is_some_and(|component| component.starts_with("io.k8s."))
    }
}
