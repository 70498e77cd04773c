//! The parsed attributes of a request, which all layers share.
//!
//! The server hosts many *logical clusters*: isolated Kubernetes APIs that a URL selects with `/clusters/<name>`. The
//! *root workspace* is the one through which the operator manages the others.

mod annotations;
pub(crate) mod origin;
mod parse;
pub(crate) mod query;

pub use annotations::AuditAnnotations;
pub(crate) use parse::export::ExportPath;
pub(crate) use parse::{InitializerPath, NodePath, ParsedRequest, is_truthy, parse, percent_decode, split_proxy_path};

use apimachinery::auth::UserInfo;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use serde_json::{Map, Value, json};

/// The name of the root workspace. It is also the target of requests whose path and credentials name no cluster.
pub const ROOT_CLUSTER: &str = "root";

/// The media type of a body, without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let header = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    header.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// The logical clusters that a request addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterScope {
    /// One cluster, by name.
    One(String),
    /// All clusters (`/clusters/*`). Supports only list and watch, and omits the default objects that clusters serve
    /// without storing them.
    Every,
}

/// The request attributes of Kubernetes authorization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestInfo {
    /// Logical cluster.
    pub cluster: ClusterScope,
    /// `get list watch create update patch delete deletecollection`, or for non-resource paths the
    /// lower-case HTTP method.
    pub verb: String,
    /// Path below `/clusters/<name>`.
    pub path: String,
    /// Set for requests below `/api/<v>/` and `/apis/<g>/<v>/` that name a resource.
    pub resource: Option<ResourceRequest>,
    /// Decoded query parameters in order.
    pub query: Vec<(String, String)>,
}

/// The resource part of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceRequest {
    /// API group; empty for core.
    pub group: String,
    /// Version.
    pub version: String,
    /// Plural resource.
    pub resource: String,
    /// Namespace, if the path has one. For `/api/v1/namespaces/<name>` itself this is `None`, as
    /// the request is for a cluster-scoped object.
    pub namespace: Option<String>,
    /// Object name, if the path has one.
    pub name: Option<String>,
    /// Subresource, if the path has one.
    pub subresource: Option<String>,
}

impl ResourceRequest {
    /// Group and plural.
    pub(crate) fn group_resource(&self) -> GroupResource {
        GroupResource { group: self.group.clone(), resource: self.resource.clone() }
    }
}

impl RequestInfo {
    /// Whether the request is for a path below `/transfers/` in the root workspace.
    pub(crate) fn is_transfer(&self) -> bool {
        self.path.starts_with("/transfers/") && matches!(&self.cluster, ClusterScope::One(name) if name == ROOT_CLUSTER)
    }

    /// The first value of a query parameter.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str())
    }
}

/// A parsed request and its user.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The request's attributes.
    pub info: RequestInfo,
    /// The authenticated or impersonated user.
    pub user: UserInfo,
    /// Set if the user lacks the `create` verb. It is returned if an apply or update would create the object.
    pub create_refusal: Option<ApiError>,
    /// Restricts approving and signing CSRs to this signer name. `None` allows any signer.
    pub signer: Option<String>,
    /// The annotations of the request's audit event.
    pub notes: AuditAnnotations,
}

/// The group of in-process controllers, which may list and watch across all clusters. It is removed from every
/// credential that arrives over the network.
pub const GROUP_CONTROLLERS: &str = "system:socialweb:controllers";

/// Serializes a user as an `authentication.k8s.io/v1` UserInfo.
pub(crate) fn user_json(user: &UserInfo) -> Value {
    let mut value = Map::new();
    value.insert("username".into(), user.name.clone().into());
    if !user.uid.is_empty() {
        value.insert("uid".into(), user.uid.clone().into());
    }
    value.insert("groups".into(), json!(user.groups));
    if !user.extra.is_empty() {
        value.insert("extra".into(), json!(user.extra));
    }
    Value::Object(value)
}
