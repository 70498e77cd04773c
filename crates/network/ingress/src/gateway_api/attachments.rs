//! Decides which HTTPRoutes of one cluster attach to which listeners, and finds the rule for a request.
//!
//! The proxy and the status controller read the same result. It refers to the cached objects, and adds a few words for
//! each of them.

use super::addresses;
use super::gateway::{AllowedNamespaces, Listener, Protocol};
use super::matches::{HostKind, HostRank, Request, RequestedHost, covers, intersects};
use super::objects::{GROUP, Gateway, GatewayClass, HttpRoute, Object, Problem, Reference, ReferenceGrant, Spec};
use super::route::Action;
use super::{CLASS_NAME, CONTROLLER_NAME};
use crate::hosts::HostUser;
use controller_runtime::{ObjectKey, Store};
use k8s_openapi::api::core::v1::Namespace;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The limits of one cluster. The oldest objects are served.
const MAX_LISTENERS: usize = ListenerSet::BITS as usize;
const MAX_ROUTES: usize = 1000;
/// The parents, matches and backends of all routes.
const MAX_ROUTE_ENTRIES: usize = 10_000;
const MAX_GRANTS: usize = 256;

/// Has a bit for each index in [`Attachments::listeners`].
pub(super) type ListenerSet = u128;

/// The objects of one cluster, in the order of their keys.
pub(super) struct Snapshot {
    pub(super) classes: Vec<Arc<GatewayClass>>,
    pub(super) gateways: Vec<Arc<Gateway>>,
    pub(super) routes: Vec<Arc<HttpRoute>>,
    pub(super) grants: Vec<Arc<ReferenceGrant>>,
}

/// A Gateway of this controller.
pub(super) struct OwnGateway {
    pub(super) object: Arc<Gateway>,
    /// The indexes of its listeners, if the Gateway is accepted.
    pub(super) listeners: Result<Range<usize>, Problem>,
}

/// The rule that matches a request.
pub(crate) struct MatchedRule {
    pub(crate) host_kind: HostKind,
    pub(crate) action: Result<Arc<Action>, Problem>,
    /// The number of path segments that the match has consumed.
    pub(crate) matched_segments: usize,
    pub(super) route: Arc<HttpRoute>,
    pub(super) attachments: Arc<Attachments>,
}

pub(crate) struct Attachments {
    cluster: Arc<str>,
    subdomain: String,
    namespaces: Store<Namespace>,
    /// The classes of this controller.
    pub(super) classes: Vec<Arc<GatewayClass>>,
    /// In the order of their keys.
    pub(super) gateways: Vec<OwnGateway>,
    /// The listeners of the accepted Gateways, oldest first.
    pub(super) listeners: Vec<(Arc<Gateway>, Arc<Listener>)>,
    /// The routes that name a Gateway of this controller, oldest first.
    pub(super) routes: Vec<(Arc<HttpRoute>, ListenerSet)>,
    /// The routes that exceed the limits, or name no Gateway of this controller.
    pub(super) other_routes: Vec<Arc<HttpRoute>>,
    grants: Vec<Arc<ReferenceGrant>>,
}

impl Attachments {
    pub(super) fn new(cluster: Arc<str>, subdomain: String, snapshot: Snapshot, namespaces: Store<Namespace>) -> Self {
        let mut grants = oldest_first(snapshot.grants);
        grants.truncate(MAX_GRANTS);
        let mut attachments = Self {
            cluster,
            subdomain,
            namespaces,
            classes: Vec::new(),
            gateways: Vec::new(),
            listeners: Vec::new(),
            routes: Vec::new(),
            other_routes: Vec::new(),
            grants,
        };
        attachments.add_gateways(&snapshot.classes, snapshot.gateways);
        attachments.add_routes(snapshot.routes);
        attachments
    }

    fn add_gateways(&mut self, classes: &[Arc<GatewayClass>], gateways: Vec<Arc<Gateway>>) {
        let is_own = |class: &GatewayClass| *class.spec.controller == *CONTROLLER_NAME;
        self.classes = classes.iter().filter(|class| is_own(class)).cloned().collect();
        let by_name: BTreeMap<&str, &GatewayClass> = classes.iter().map(|class| (class.name(), &**class)).collect();
        for object in oldest_first(gateways) {
            let class_problem = match by_name.get(&*object.spec.class) {
                Some(class) if is_own(class) => class.spec.problem.clone(),
                // The controller is about to create the class.
                None if *object.spec.class == *CLASS_NAME => None,
                _ => continue,
            };
            let first = self.listeners.len();
            let listeners = match (class_problem, &object.spec.listeners) {
                (Some(problem), _) => Err(problem.at("GatewayClass")),
                (None, Err(problem)) => Err(problem.clone()),
                (None, Ok(listeners)) if first + listeners.len() > MAX_LISTENERS => {
                    let message = format!("the Gateways of a cluster may have {MAX_LISTENERS} listeners; remove some");
                    Err(Problem::new("NoResources", message))
                }
                (None, Ok(listeners)) => {
                    self.listeners.extend(listeners.iter().map(|listener| (object.clone(), listener.clone())));
                    Ok(first..self.listeners.len())
                }
            };
            self.gateways.push(OwnGateway { object, listeners });
        }
        self.gateways.sort_by(|first, second| key_of(&first.object).cmp(&key_of(&second.object)));
    }

    fn add_routes(&mut self, routes: Vec<Arc<HttpRoute>>) {
        let mut entry_count = 0;
        for route in oldest_first(routes) {
            let (namespace, spec) = (route.namespace(), &route.spec);
            let fits = self.routes.len() < MAX_ROUTES && entry_count + spec.entry_count() <= MAX_ROUTE_ENTRIES;
            if !fits || spec.parents.iter().all(|parent| self.gateway(namespace, parent).is_none()) {
                self.other_routes.push(route);
                continue;
            }
            entry_count += spec.entry_count();
            let attached = spec.parents.iter().filter_map(|parent| self.attach(&route, parent)?.ok());
            let listeners = attached.fold(0, |all, listeners| all | listeners);
            self.routes.push((route, listeners));
        }
    }

    /// The problem of an HTTPRoute that exceeds the limits.
    pub(super) fn limit_problem() -> Problem {
        let message = format!(
            "a cluster may have {MAX_ROUTES} HTTPRoutes with {MAX_ROUTE_ENTRIES} parents, matches and backends in all; \
             remove some"
        );
        Problem::new("LimitExceeded", message)
    }

    /// Returns the Gateway that a route in `namespace` names, if it belongs to this controller.
    pub(super) fn gateway(&self, namespace: &str, parent: &Reference) -> Option<&OwnGateway> {
        if !parent.is_kind(GROUP, "Gateway") {
            return None;
        }
        self.gateway_with_key((parent.namespace_or(namespace), &*parent.name))
    }

    fn gateway_with_key(&self, key: (&str, &str)) -> Option<&OwnGateway> {
        let index = self.gateways.binary_search_by(|gateway| key_of(&gateway.object).cmp(&key)).ok()?;
        self.gateways.get(index)
    }

    /// Returns the Gateway whose own host name this is.
    fn gateway_at(&self, host: &str) -> Option<&OwnGateway> {
        self.gateway_with_key(addresses::gateway_of(host, &self.subdomain)?)
    }

    /// Returns the indexes of the listeners that a host name can reach: those of one Gateway, or all.
    fn listeners_at(&self, host: &str) -> Range<usize> {
        match self.gateway_at(host) {
            Some(gateway) => gateway.listeners.clone().unwrap_or_default(),
            None => 0..self.listeners.len(),
        }
    }

    /// Returns the listeners to which one of its parents attaches a route, or `None` for another controller's parent.
    pub(super) fn attach(&self, route: &HttpRoute, parent: &Reference) -> Option<Result<ListenerSet, Problem>> {
        let gateway = self.gateway(route.namespace(), parent)?;
        Some(self.attach_to(route, parent, gateway))
    }

    fn attach_to(&self, route: &HttpRoute, parent: &Reference, gateway: &OwnGateway) -> Result<ListenerSet, Problem> {
        route.spec.content.as_ref().map_err(Problem::clone)?;
        let not_accepted = |_| Problem::new("NoMatchingParent", "the Gateway is not accepted; see its conditions");
        let mut indexes: Vec<usize> = gateway.listeners.as_ref().map_err(not_accepted)?.clone().collect();
        let mut require = |reason, message: &str, is_kept: &dyn Fn(&Listener) -> bool| {
            indexes.retain(|index| is_kept(&self.listeners[*index].1));
            if indexes.is_empty() { Err(Problem::new(reason, message)) } else { Ok(()) }
        };
        require("NoMatchingParent", "the Gateway has no listener with this sectionName and port", &|listener| {
            parent.section_name.as_ref().is_none_or(|name| *name == listener.name)
                && parent.port.is_none_or(|port| port == listener.port)
        })?;
        require("NotAllowedByListeners", "no listener allows this kind of route from this namespace", &|listener| {
            listener.allows_http_routes && self.allows_namespace(&gateway.object, listener, route.namespace())
        })?;
        let hostnames = route.spec.hostnames();
        require("NoMatchingListenerHostname", "no listener matches one of the route's host names", &|listener| {
            hostnames.is_empty() || hostnames.iter().any(|hostname| intersects(hostname, &listener.hostname))
        })?;
        Ok(indexes.into_iter().fold(0, |set, index| set | (1 << index)))
    }

    fn allows_namespace(&self, gateway: &Gateway, listener: &Listener, name: &str) -> bool {
        let AllowedNamespaces::Selected(selector) = &listener.namespaces else { return gateway.namespace() == name };
        if selector.is_everything() {
            return true;
        }
        let namespace = self.namespaces.get(&ObjectKey::new(self.cluster.clone(), "", name));
        match namespace.as_ref().and_then(|namespace| namespace.metadata.labels.as_ref()) {
            Some(labels) => selector.matches(labels),
            // The informers omit the built-in namespaces until they are modified.
            None => selector.matches(&BTreeMap::from([("kubernetes.io/metadata.name".to_owned(), name.to_owned())])),
        }
    }

    /// Returns the key of the Service or Secret that `source` refers to. `kind_reason` is the reason for another kind.
    fn resolve<S: Spec>(
        &self,
        source: &Object<S>,
        reference: &Reference,
        kind: &str,
        kind_reason: &'static str,
    ) -> Result<ObjectKey, Problem> {
        let (namespace, name) = (reference.namespace_or(source.namespace()), &*reference.name);
        if !reference.is_kind("", kind) {
            return Err(Problem::new(kind_reason, format!("the reference to {name} must have the kind {kind}")));
        }
        let permits = |grant: &Arc<ReferenceGrant>| {
            grant.namespace() == namespace
                && grant.spec.is_from(S::NAMES.0, source.namespace())
                && grant.spec.is_to(kind, name)
        };
        if namespace != source.namespace() && !self.grants.iter().any(permits) {
            let message = format!(
                "{kind} {namespace}/{name} needs a ReferenceGrant in its namespace, among the cluster's {MAX_GRANTS} \
                 oldest"
            );
            return Err(Problem::new("RefNotPermitted", message));
        }
        Ok(ObjectKey::new(self.cluster.clone(), namespace, name))
    }

    pub(super) fn resolve_service(&self, route: &HttpRoute, service: &Reference) -> Result<ObjectKey, Problem> {
        self.resolve(route, service, "Service", "InvalidKind")
    }

    /// Returns `None` if the listener uses the server's certificates.
    pub(super) fn resolve_secret(&self, gateway: &Gateway, listener: &Listener) -> Option<Result<ObjectKey, Problem>> {
        let secret = listener.certificate.as_ref().filter(|_| listener.protocol == Some(Protocol::Https))?;
        Some(self.resolve(gateway, secret, "Secret", "InvalidCertificateRef"))
    }

    /// Returns the Secret of the most specific HTTPS listener that matches a host name and has one.
    pub(crate) fn tls_secret(&self, host: &str) -> Option<ObjectKey> {
        let matching = self.valid_listeners_at(host).filter(|(_, listener)| covers(&listener.hostname, host));
        let secrets = matching.filter_map(|(gateway, listener)| {
            let rank = (HostKind::of(&listener.hostname), listener.hostname.len());
            Some((rank, self.resolve_secret(gateway, listener)?.ok()?))
        });
        secrets.min_by_key(|(rank, _)| Reverse(*rank)).map(|(_, secret)| secret)
    }

    fn valid_listeners_at(&self, host: &str) -> impl Iterator<Item = &(Arc<Gateway>, Arc<Listener>)> {
        self.listeners[self.listeners_at(host)].iter().filter(|(_, listener)| listener.rejection().is_none())
    }

    /// Returns the host names of a route that one of the `attached` listeners serves.
    pub(super) fn served_hostnames<'a>(
        &'a self,
        route: &'a HttpRoute,
        attached: ListenerSet,
    ) -> impl Iterator<Item = &'a str> {
        let hostnames = route.spec.hostnames().iter().map(|hostname| &**hostname);
        hostnames.filter(move |hostname| self.serves(attached, hostname))
    }

    fn serves(&self, attached: ListenerSet, hostname: &str) -> bool {
        let mut listeners = indexes_of(attached).map(|index| &self.listeners[index].1);
        listeners.any(|listener| listener.rejection().is_none() && covers(&listener.hostname, hostname))
    }

    /// Whether a Gateway, a listener or an attached route has exactly this host name.
    pub(super) fn names_exactly(&self, host: &RequestedHost) -> bool {
        let mut listeners = self.valid_listeners_at(&host.name);
        if self.gateway_at(&host.name).is_some() {
            return listeners.any(|(_, listener)| host.rank(&listener.hostname).is_some());
        }
        listeners.any(|(_, listener)| host.is_exactly(&listener.hostname))
            || self.routes.iter().any(|(route, attached)| {
                route.spec.hostnames().iter().any(|name| host.is_exactly(name) && self.serves(*attached, name))
            })
    }

    /// Returns the Gateways and routes with the host names and wildcards that they serve.
    pub(crate) fn host_users(&self) -> Vec<HostUser> {
        let gateways = self.gateways.iter().filter_map(|gateway| {
            let listeners = self.listeners[gateway.listeners.clone().ok()?].iter().map(|(_, listener)| listener);
            let hosts = listeners.filter(|listener| listener.rejection().is_none() && !listener.hostname.is_empty());
            Some(HostUser::new(&*gateway.object, hosts.map(|listener| &*listener.hostname)))
        });
        let routes = self.routes.iter();
        let routes = routes.map(|(route, attached)| HostUser::new(&**route, self.served_hostnames(route, *attached)));
        gateways.chain(routes).filter(|user| !user.hosts.is_empty()).collect()
    }

    /// Whether a route matches every name of the cluster.
    pub(crate) fn serves_any_host(&self) -> bool {
        self.gateway_for_any_host().is_some()
    }

    /// Returns a Gateway with a route that matches every name of the cluster, and so its subdomain.
    pub(super) fn gateway_for_any_host(&self) -> Option<&Gateway> {
        let routes = self.routes.iter().filter(|(route, _)| route.spec.hostnames().is_empty());
        let attached = routes.fold(0, |all, (_, attached)| all | attached);
        let index = indexes_of(attached).find(|index| self.serves(1 << index, ""))?;
        Some(&self.listeners[index].0)
    }

    /// Selects the listeners that receive a request.
    ///
    /// An HTTPS request goes to the HTTP listeners if no HTTPS listener matches its host. Within a Gateway, the
    /// listeners on the request's port have precedence, and then those with the most specific host name. A rejected
    /// listener takes part in this, so that its requests do not reach another one.
    fn select_listeners(&self, request: &Request) -> Vec<(usize, HostRank)> {
        let reachable = self.listeners_at(&request.host.name);
        let matching = |protocol: Protocol| -> Vec<(usize, HostRank)> {
            let listeners = reachable.clone().map(|index| (index, &self.listeners[index].1));
            let listeners = listeners.filter(|(_, listener)| listener.protocol == Some(protocol));
            listeners.filter_map(|(index, listener)| Some((index, request.host.rank(&listener.hostname)?))).collect()
        };
        let https = request.is_https.then(|| matching(Protocol::Https)).filter(|listeners| !listeners.is_empty());
        let port = request.port.unwrap_or(if https.is_some() { 443 } else { 80 });
        let candidates = https.unwrap_or_else(|| matching(Protocol::Http));
        let rank = |(index, host_rank): &(usize, HostRank)| (self.listeners[*index].1.port == port, *host_rank);
        let mut selected = Vec::new();
        for of_gateway in candidates.chunk_by(|a, b| Arc::ptr_eq(&self.listeners[a.0].0, &self.listeners[b.0].0)) {
            let best = of_gateway.iter().map(rank).max();
            selected.extend(of_gateway.iter().copied().filter(|candidate| Some(rank(candidate)) == best));
        }
        selected.retain(|(index, _)| self.listeners[*index].1.rejection().is_none());
        selected
    }

    /// Finds the rule with the most specific host name, and then the best match. Of equal ones, the first rule of the
    /// oldest route wins.
    pub(super) fn find(self: &Arc<Self>, request: &Request) -> Option<MatchedRule> {
        let selected = self.select_listeners(request);
        let (mut best_rank, mut best) = (None, None);
        for (route, attached) in &self.routes {
            let listeners = selected.iter().filter(|(index, _)| attached & (1 << index) != 0);
            let listener_rank = listeners.map(|(_, rank)| *rank).max();
            let Some(host_rank) = listener_rank.and_then(|rank| host_rank(route, rank, &request.host)) else {
                continue;
            };
            for rule in route.spec.rules() {
                for entry in &rule.matches {
                    let rank = Some((host_rank, entry.rank()));
                    if rank > best_rank && entry.accepts(request) {
                        (best_rank, best) = (rank, Some((host_rank, route, rule, entry)));
                    }
                }
            }
        }
        let (host_rank, route, rule, entry) = best?;
        let is_own_host = self.gateway_at(&request.host.name).is_some();
        Some(MatchedRule {
            host_kind: if is_own_host { HostKind::Exact } else { host_rank.kind },
            action: rule.action.clone(),
            matched_segments: entry.segment_count(),
            route: route.clone(),
            attachments: self.clone(),
        })
    }
}

/// Ranks the most specific of the host names of a route and its listener, if the route matches `host`.
fn host_rank(route: &HttpRoute, listener_rank: HostRank, host: &RequestedHost) -> Option<HostRank> {
    let hostnames = route.spec.hostnames();
    if hostnames.is_empty() {
        return Some(listener_rank);
    }
    Some(hostnames.iter().filter_map(|hostname| host.rank(hostname)).max()?.max(listener_rank))
}

fn key_of(gateway: &Gateway) -> (&str, &str) {
    (gateway.namespace(), gateway.name())
}

/// Objects of the same age keep their order.
fn oldest_first<S>(mut objects: Vec<Arc<Object<S>>>) -> Vec<Arc<Object<S>>> {
    objects.sort_by_key(|object| object.metadata.creation_timestamp.clone());
    objects
}

pub(super) fn indexes_of(mut set: ListenerSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let index = set.trailing_zeros() as usize;
        set &= set.checked_sub(1)?;
        Some(index)
    })
}
