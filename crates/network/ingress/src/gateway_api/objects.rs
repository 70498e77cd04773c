//! The cached form of Gateway API's objects.
//!
//! A tenant can install any schema under the names of these CRDs. Decoding therefore never fails: it checks types and
//! lengths itself, applies the API's defaults, and keeps a [`Problem`] in place of each part that it cannot use.

use super::gateway::{ClassSpec, GatewaySpec, GrantSpec};
use super::route::RouteSpec;
use controller_runtime::{ApiKind, ScopeOf};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource, ResourceScope};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) const GROUP: &str = "gateway.networking.k8s.io";
/// The kind and resource of each route kind. The proxy serves only the first.
pub(super) const ROUTE_KINDS: [(&str, &str); 5] = [
    ("HTTPRoute", "httproutes"),
    ("GRPCRoute", "grpcroutes"),
    ("TLSRoute", "tlsroutes"),
    ("TCPRoute", "tcproutes"),
    ("UDPRoute", "udproutes"),
];
/// Limits the message of a condition, which can quote a tenant's text.
const MAX_MESSAGE_BYTES: usize = 512;

pub(super) type GatewayClass = Object<ClassSpec>;
pub(super) type Gateway = Object<GatewaySpec>;
pub(super) type ReferenceGrant = Object<GrantSpec>;
/// A route of the kind at index `KIND` in [`ROUTE_KINDS`].
pub(super) type Route<const KIND: usize> = Object<RouteSpec<KIND>>;
pub(super) type HttpRoute = Route<0>;
pub(super) type GrpcRoute = Route<1>;
pub(super) type TlsRoute = Route<2>;
pub(super) type TcpRoute = Route<3>;
pub(super) type UdpRoute = Route<4>;

/// Returns CRDs without schemas for the kinds that the informers watch. The API server must serve them to requests
/// across all clusters, and must not serve them in a cluster.
pub fn watched_crds() -> Vec<Value> {
    let crd = |kind: &str, plural: &str, scope: &str| {
        let names =
            json!({"kind": kind, "listKind": format!("{kind}List"), "singular": kind.to_lowercase(), "plural": plural});
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let version =
            json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{GROUP}")},
            "spec": {"group": GROUP, "scope": scope, "names": names, "versions": [version]},
        })
    };
    let namespaced = [GatewaySpec::NAMES, GrantSpec::NAMES].into_iter().chain(ROUTE_KINDS);
    let class = crd(ClassSpec::NAMES.0, ClassSpec::NAMES.1, "Cluster");
    std::iter::once(class).chain(namespaced.map(|(kind, plural)| crd(kind, plural, "Namespaced"))).collect()
}

/// The decoded `spec` of one kind.
pub(crate) trait Spec: Send + Sync + 'static {
    /// The kind and the resource.
    const NAMES: (&'static str, &'static str);
    type Scope: ResourceScope + ScopeOf;

    fn parse(spec: &Value) -> Self;
}

impl<const KIND: usize> Spec for RouteSpec<KIND> {
    const NAMES: (&'static str, &'static str) = ROUTE_KINDS[KIND];
    type Scope = NamespaceResourceScope;

    fn parse(spec: &Value) -> Self {
        if KIND == 0 { Self::of_http_route(spec) } else { Self::of_unsupported_kind(spec, Self::NAMES.0) }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(bound(deserialize = "S: Spec", serialize = ""))]
pub(crate) struct Object<S> {
    pub(super) metadata: ObjectMeta,
    #[serde(default = "missing_spec", deserialize_with = "decode_spec", skip_serializing)]
    pub(super) spec: Arc<S>,
    #[serde(default)]
    pub(super) status: Value,
}

fn missing_spec<S: Spec>() -> Arc<S> {
    Arc::new(S::parse(&Value::Null))
}

fn decode_spec<'de, D: Deserializer<'de>, S: Spec>(deserializer: D) -> Result<Arc<S>, D::Error> {
    Ok(Arc::new(S::parse(&Value::deserialize(deserializer)?)))
}

impl<S> Clone for Object<S> {
    fn clone(&self) -> Self {
        Self { metadata: self.metadata.clone(), spec: self.spec.clone(), status: self.status.clone() }
    }
}

impl<S: Spec> Resource for Object<S> {
    const API_VERSION: &'static str = "gateway.networking.k8s.io/v1";
    const GROUP: &'static str = GROUP;
    const KIND: &'static str = S::NAMES.0;
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = S::NAMES.1;
    type Scope = S::Scope;
}

impl<S: Spec> Metadata for Object<S> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl<S: Spec> Object<S> {
    pub(super) fn kind() -> ApiKind {
        ApiKind::of::<Self>()
    }

    pub(super) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }
}

/// The reason and message of a condition that reports why a part of an object has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Problem {
    pub(super) reason: &'static str,
    pub(super) message: Box<str>,
}

impl Problem {
    pub(super) fn new(reason: &'static str, message: impl AsRef<str>) -> Self {
        let message = message.as_ref();
        Self { reason, message: message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)].into() }
    }

    pub(super) fn unsupported(message: impl AsRef<str>) -> Self {
        Self::new("UnsupportedValue", message)
    }

    /// Prefixes the message with the path of the field.
    pub(super) fn at(self, path: impl std::fmt::Display) -> Self {
        Self::new(self.reason, format!("{path}: {}", self.message))
    }
}

/// Decodes a value into a type that describes its fields.
pub(super) fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, Problem> {
    T::deserialize(value).map_err(|error| Problem::unsupported(error.to_string()))
}

/// Decodes each item of the optional list `parent[field]`, which may have `max_items`.
pub(super) fn parse_list<T>(
    parent: &Value,
    field: &str,
    max_items: usize,
    mut parse: impl FnMut(&Value) -> Result<T, Problem>,
) -> Result<Box<[T]>, Problem> {
    match &parent[field] {
        Value::Null => Ok(Box::default()),
        Value::Array(items) if items.len() <= max_items => {
            let parse_item = |(index, item)| parse(item).map_err(|problem| problem.at(format!("{field}[{index}]")));
            items.iter().enumerate().map(parse_item).collect()
        }
        _ => Err(Problem::unsupported(format!("{field} must be a list of at most {max_items} items"))),
    }
}

/// Fails unless `value` is an object with only these fields. Ignoring another one could skip a restriction.
pub(super) fn check_fields(value: &Value, supported: &[&str]) -> Result<(), Problem> {
    let fields = value.as_object().ok_or_else(|| Problem::unsupported("the value must be an object"))?;
    match fields.keys().find(|field| !supported.contains(&field.as_str())) {
        Some(field) => Err(Problem::unsupported(format!("the field {field} is not supported; remove it"))),
        None => Ok(()),
    }
}

/// Decodes a host name or wildcard.
pub(super) fn parse_hostname(value: &Value) -> Result<Box<str>, Problem> {
    let hostname = value.as_str().filter(|hostname| api::ingress::is_host_pattern(hostname));
    hostname.map(Box::from).ok_or_else(|| Problem::unsupported("the host name must be a lowercase DNS name"))
}

/// A reference to a Gateway, Service or Secret.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Reference {
    pub(super) group: Option<Box<str>>,
    pub(super) kind: Option<Box<str>>,
    pub(super) namespace: Option<Box<str>>,
    pub(super) name: Box<str>,
    pub(super) section_name: Option<Box<str>>,
    pub(super) port: Option<u16>,
}

impl Reference {
    /// Whether the reference has this group and kind, which are also the defaults of its fields.
    pub(super) fn is_kind(&self, group: &str, kind: &str) -> bool {
        self.group.as_deref().is_none_or(|own| own == group) && self.kind.as_deref().is_none_or(|own| own == kind)
    }

    pub(super) fn namespace_or<'a>(&'a self, default: &'a str) -> &'a str {
        self.namespace.as_deref().unwrap_or(default)
    }
}
