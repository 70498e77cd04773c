//! Decodes the specs of GatewayClasses, Gateways and ReferenceGrants.

use super::objects::{GROUP, Problem, Reference, Spec, check_fields, decode, parse_hostname, parse_list};
use apimachinery::selector::LabelSelector;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;

/// The limits of the standard CRDs.
const MAX_LISTENERS: usize = 64;
const MAX_CERTIFICATES: usize = 64;
const MAX_ADDRESSES: usize = 16;
const MAX_ROUTE_KINDS: usize = 8;
const MAX_GRANT_ENTRIES: usize = 16;
/// Limits the JSON of a namespace selector, which is evaluated for each route.
const MAX_SELECTOR_BYTES: usize = 4096;

pub(crate) struct ClassSpec {
    pub(super) controller: Box<str>,
    pub(super) problem: Option<Problem>,
}

impl Spec for ClassSpec {
    const NAMES: (&'static str, &'static str) = ("GatewayClass", "gatewayclasses");
    type Scope = ClusterResourceScope;

    fn parse(spec: &Value) -> Self {
        let controller = spec["controllerName"].as_str().unwrap_or_default().into();
        Self { controller, problem: check_parameters(spec).err() }
    }
}

fn check_parameters(parent: &Value) -> Result<(), Problem> {
    if parent["parametersRef"].is_null() {
        return Ok(());
    }
    Err(Problem::new("InvalidParameters", "the built-in controller has no parameters; remove parametersRef"))
}

pub(crate) struct GatewaySpec {
    pub(super) class: Box<str>,
    pub(super) listeners: Result<Box<[Arc<Listener>]>, Problem>,
}

impl Spec for GatewaySpec {
    const NAMES: (&'static str, &'static str) = ("Gateway", "gateways");
    type Scope = NamespaceResourceScope;

    fn parse(spec: &Value) -> Self {
        Self { class: spec["gatewayClassName"].as_str().unwrap_or_default().into(), listeners: parse_listeners(spec) }
    }
}

fn parse_listeners(spec: &Value) -> Result<Box<[Arc<Listener>]>, Problem> {
    check_parameters(&spec["infrastructure"])?;
    // A Gateway that requests a private address must not become public.
    parse_list(spec, "addresses", MAX_ADDRESSES, |address| {
        if address["value"].is_null() || address["value"] == "" {
            return Ok(());
        }
        Err(Problem::new("UnsupportedAddress", "a Gateway has its cluster's public subdomain; remove the address"))
    })?;
    let invalid = |message: &str| Problem::new("Invalid", message);
    let mut listeners =
        parse_list(spec, "listeners", MAX_LISTENERS, Listener::parse).map_err(|problem| invalid(&problem.message))?;
    if listeners.is_empty() {
        return Err(invalid("the Gateway needs a listener"));
    }
    for index in 0..listeners.len() {
        if listeners[..index].iter().any(|earlier| earlier.name == listeners[index].name) {
            return Err(invalid("the names of the listeners must be unique"));
        }
        listeners[index].conflict = listeners.iter().find_map(|other| listeners[index].conflict_with(other));
    }
    if !spec["tls"]["frontend"].is_null() {
        for listener in listeners.iter_mut().filter(|listener| listener.protocol == Some(Protocol::Https)) {
            listener.problem = Some(Problem::unsupported("client certificates are not supported; remove tls.frontend"));
        }
    }
    // The requests of each listener would reach the Pods without the encryption that the Gateway asks for.
    if !spec["tls"]["backend"].is_null() {
        for listener in &mut listeners {
            listener.problem = Some(Problem::unsupported("TLS to backends is not supported; remove tls.backend"));
        }
    }
    Ok(listeners.into_iter().map(Arc::new).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Https,
}

/// The namespaces whose routes may attach to a listener.
pub(super) enum AllowedNamespaces {
    Same,
    Selected(LabelSelector),
}

pub(super) struct Listener {
    pub(super) name: Box<str>,
    /// Empty if the listener matches every host.
    pub(super) hostname: Box<str>,
    pub(super) port: u16,
    /// `None` if it is not supported.
    pub(super) protocol: Option<Protocol>,
    /// The first of `tls.certificateRefs`.
    pub(super) certificate: Option<Reference>,
    pub(super) namespaces: AllowedNamespaces,
    pub(super) allows_http_routes: bool,
    /// Whether `allowedRoutes.kinds` has a kind other than HTTPRoute.
    pub(super) has_unsupported_kinds: bool,
    pub(super) problem: Option<Problem>,
    pub(super) conflict: Option<Problem>,
}

impl Listener {
    fn parse(listener: &Value) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct Required {
            name: Box<str>,
            port: u16,
            protocol: String,
        }
        check_fields(listener, &["name", "hostname", "port", "protocol", "tls", "allowedRoutes"])?;
        let Required { name, port, protocol } = decode(listener)?;
        let (tls, allowed) = (&listener["tls"], &listener["allowedRoutes"]);
        let (protocol, problem) = match protocol.as_str() {
            "HTTP" => (Some(Protocol::Http), None),
            "HTTPS" => (Some(Protocol::Https), check_tls(tls).err()),
            _ => (None, Some(Problem::new("UnsupportedProtocol", "only HTTP and HTTPS are supported"))),
        };
        let is_http_route = parse_list(allowed, "kinds", MAX_ROUTE_KINDS, |kind| {
            Ok(kind["kind"] == "HTTPRoute" && (kind["group"].is_null() || kind["group"] == GROUP))
        })?;
        let hostname = Some(&listener["hostname"]).filter(|hostname| !hostname.is_null());
        Ok(Self {
            name,
            hostname: hostname.map(parse_hostname).transpose()?.unwrap_or_default(),
            port,
            protocol,
            certificate: parse_list(tls, "certificateRefs", MAX_CERTIFICATES, decode)?.into_iter().next(),
            namespaces: parse_namespaces(&allowed["namespaces"])?,
            allows_http_routes: protocol.is_some() && (is_http_route.is_empty() || is_http_route.contains(&true)),
            has_unsupported_kinds: is_http_route.contains(&false),
            problem,
            conflict: None,
        })
    }

    /// The reason that the listener serves no request.
    pub(super) fn rejection(&self) -> Option<&Problem> {
        self.problem.as_ref().or(self.conflict.as_ref())
    }

    fn conflict_with(&self, other: &Self) -> Option<Problem> {
        if self.name == other.name || self.port != other.port {
            return None;
        }
        let (reason, difference) = if self.protocol? != other.protocol? {
            ("ProtocolConflict", "another protocol")
        } else if self.hostname == other.hostname {
            ("HostnameConflict", "the same host name")
        } else {
            return None;
        };
        Some(Problem::new(reason, format!("the listener {} has the same port and {difference}", other.name)))
    }
}

fn check_tls(tls: &Value) -> Result<(), Problem> {
    if !tls["mode"].is_null() && tls["mode"] != "Terminate" {
        return Err(Problem::unsupported("tls.mode must be Terminate"));
    }
    // Other controllers require client certificates with an option.
    match tls["options"].as_object().and_then(|options| options.keys().next()) {
        Some(option) => Err(Problem::unsupported(format!("the TLS option {option} is not supported; remove it"))),
        None => Ok(()),
    }
}

fn parse_namespaces(namespaces: &Value) -> Result<AllowedNamespaces, Problem> {
    let selector = &namespaces["selector"];
    match decode::<Option<String>>(&namespaces["from"])?.as_deref() {
        None | Some("Same") => Ok(AllowedNamespaces::Same),
        Some("All") => Ok(AllowedNamespaces::Selected(LabelSelector::everything())),
        Some("Selector") if selector.to_string().len() > MAX_SELECTOR_BYTES => {
            Err(Problem::unsupported(format!("the namespace selector is longer than {MAX_SELECTOR_BYTES} bytes")))
        }
        Some("Selector") => {
            // `from_object` ignores fields of the wrong type, which would select more namespaces.
            decode::<Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector>>(selector)?;
            let selector = LabelSelector::from_object(selector);
            selector.map(AllowedNamespaces::Selected).map_err(|error| Problem::unsupported(error.to_string()))
        }
        Some(_) => Err(Problem::unsupported("allowedRoutes.namespaces.from must be Same, All or Selector")),
    }
}

/// A malformed grant has no entries.
pub(crate) struct GrantSpec {
    from: Box<[GrantFrom]>,
    to: Box<[GrantTo]>,
}

#[derive(Deserialize)]
struct GrantFrom {
    group: Box<str>,
    kind: Box<str>,
    namespace: Box<str>,
}

#[derive(Deserialize)]
struct GrantTo {
    group: Box<str>,
    kind: Box<str>,
    name: Option<Box<str>>,
}

impl Spec for GrantSpec {
    const NAMES: (&'static str, &'static str) = ("ReferenceGrant", "referencegrants");
    type Scope = NamespaceResourceScope;

    fn parse(spec: &Value) -> Self {
        Self {
            from: parse_list(spec, "from", MAX_GRANT_ENTRIES, decode).unwrap_or_default(),
            to: parse_list(spec, "to", MAX_GRANT_ENTRIES, decode).unwrap_or_default(),
        }
    }
}

impl GrantSpec {
    /// Whether the grant applies to the references of Gateways or HTTPRoutes in a namespace.
    pub(super) fn is_from(&self, kind: &str, namespace: &str) -> bool {
        self.from.iter().any(|from| *from.namespace == *namespace && *from.kind == *kind && *from.group == *GROUP)
    }

    /// Whether the grant applies to references to this Service or Secret.
    pub(super) fn is_to(&self, kind: &str, name: &str) -> bool {
        let has_name = |to: &GrantTo| to.name.as_deref().is_none_or(|granted| granted == name);
        self.to.iter().any(|to| to.group.is_empty() && *to.kind == *kind && has_name(to))
    }
}
