//! Computes the status of GatewayClasses, Gateways and routes.
//!
//! Each function returns the fields of `status` that this controller owns. It keeps the conditions and `parents`
//! entries of other controllers.

use super::attachments::{Attachments, ListenerSet, OwnGateway, indexes_of};
use super::gateway::Listener;
use super::objects::{GROUP, Gateway, GatewayClass, HttpRoute, Object, Problem, Reference, Route};
use super::{CONTROLLER_NAME, addresses};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

/// The condition types that the controller sets on a Gateway or GatewayClass itself.
const OWN_CONDITIONS: [&str; 2] = ["Accepted", "Programmed"];

/// The state outside Gateway API on which a status depends.
pub(super) trait Environment {
    fn now(&self) -> Timestamp;
    /// The cluster's subdomain.
    fn address(&self) -> &str;
    /// Whether the server has a certificate for the subdomain, but can have none for this name below it.
    fn lacks_certificate(&self, host: &str) -> bool;
    /// Explains why requests for a host name or wildcard do not reach the cluster.
    fn host_warning(&self, host: &str) -> Option<String>;
    fn check_backend(&self, route: &HttpRoute, service: &Reference) -> Result<(), Problem>;
    /// Checks the certificate of the listener with this index in [`Attachments::listeners`].
    fn check_certificate(&self, listener: usize) -> Result<(), Problem>;
}

/// A new list of conditions, which keeps the transition times of an old one.
struct Conditions<'a> {
    old: &'a [Value],
    new: Vec<Value>,
    generation: Option<i64>,
    now: Timestamp,
}

impl<'a> Conditions<'a> {
    /// `old_status` is the status of the object, or of one of its listeners or parents.
    fn new<S>(object: &Object<S>, old_status: &'a Value, now: Timestamp) -> Self {
        Self { old: conditions::of_status(old_status), new: Vec::new(), generation: object.metadata.generation, now }
    }

    fn set(&mut self, type_: &str, is_true: bool, reason: &str, message: &str) {
        let mut condition = json!({
            "type": type_, "status": conditions::status(is_true), "reason": reason, "message": message,
            "observedGeneration": self.generation.unwrap_or(0), "lastTransitionTime": format!("{:.0}", self.now),
        });
        conditions::keep_transition_time(&mut condition, self.old);
        self.new.push(condition);
    }

    /// Sets a condition that is true, with its type as the reason, unless there is a problem.
    fn report(&mut self, type_: &str, problem: Option<&Problem>, message: &str) {
        match problem {
            Some(problem) => self.set(type_, false, problem.reason, &problem.message),
            None => self.set(type_, true, type_, message),
        }
    }

    fn with_foreign_types(mut self) -> Vec<Value> {
        let is_foreign = |old: &&Value| OWN_CONDITIONS.iter().all(|type_| old["type"] != *type_);
        self.new.extend(self.old.iter().filter(is_foreign).cloned());
        self.new
    }
}

pub(super) fn of_class(class: &GatewayClass, now: Timestamp) -> Value {
    let mut conditions = Conditions::new(class, &class.status, now);
    conditions.report("Accepted", class.spec.problem.as_ref(), "the server's proxy serves this class");
    json!({"conditions": conditions.with_foreign_types()})
}

/// Counts the accepted routes of each listener.
pub(super) fn count_attached_routes(attachments: &Attachments) -> Vec<usize> {
    let mut counts = vec![0; attachments.listeners.len()];
    for (_, attached) in attachments.routes.iter().filter(|(route, _)| route.spec.actions().next().is_some()) {
        indexes_of(*attached).for_each(|index| counts[index] += 1);
    }
    counts
}

pub(super) fn of_gateway(
    attachments: &Attachments,
    gateway: &OwnGateway,
    route_counts: &[usize],
    environment: &dyn Environment,
) -> Value {
    let (object, now) = (&*gateway.object, environment.now());
    let indexes = gateway.listeners.clone().unwrap_or_default();
    let listener_at = |index: usize| &*attachments.listeners[index].1;
    let valid_count = indexes.clone().filter(|index| listener_at(*index).rejection().is_none()).count();
    let mut conditions = Conditions::new(object, &object.status, now);
    match &gateway.listeners {
        Err(problem) => conditions.report("Accepted", Some(problem), ""),
        Ok(_) if valid_count < indexes.len() => {
            conditions.set("Accepted", valid_count > 0, "ListenersNotValid", "see the conditions of the listeners");
        }
        Ok(_) => conditions.report("Accepted", None, "the Gateway is valid"),
    }
    let not_accepted = (valid_count == 0).then(|| Problem::new("Invalid", "the Gateway is not accepted"));
    conditions.report("Programmed", not_accepted.as_ref(), "the server's proxy serves the Gateway on its own ports");

    let listeners = indexes.map(|index| {
        let listener = listener_at(index);
        let mut old_entries = object.status["listeners"].as_array().into_iter().flatten();
        let old = old_entries.find(|old| old["name"] == *listener.name).unwrap_or(&Value::Null);
        let mut conditions = Conditions::new(object, old, now);
        set_listener_conditions(&mut conditions, listener, environment.check_certificate(index).err(), environment);
        let kinds =
            if listener.allows_http_routes { json!([{"group": GROUP, "kind": "HTTPRoute"}]) } else { json!([]) };
        json!({
            "name": listener.name, "supportedKinds": kinds, "attachedRoutes": route_counts[index],
            "conditions": conditions.new,
        })
    });
    let listeners: Vec<Value> = listeners.collect();
    let addresses = (valid_count > 0).then(|| addresses_of(attachments, object, environment));
    json!({"addresses": addresses, "conditions": conditions.with_foreign_types(), "listeners": listeners})
}

/// Clients use the first address. That is the subdomain, which a wildcard certificate covers, unless the Gateway needs
/// its own host name to be distinct from another one.
fn addresses_of(attachments: &Attachments, gateway: &Gateway, environment: &dyn Environment) -> Vec<Value> {
    let subdomain = environment.address();
    let mut hosts = vec![subdomain.to_owned()];
    if let Some(own_host) = addresses::own_host(gateway.namespace(), gateway.name(), subdomain) {
        let is_first = attachments.gateways.len() > 1 && !environment.lacks_certificate(&own_host);
        hosts.insert(if is_first { 0 } else { 1 }, own_host);
    }
    hosts.into_iter().map(|host| json!({"type": "Hostname", "value": host})).collect()
}

fn set_listener_conditions(
    conditions: &mut Conditions<'_>,
    listener: &Listener,
    certificate_problem: Option<Problem>,
    environment: &dyn Environment,
) {
    conditions.report("Accepted", listener.rejection(), "the listener is valid");
    let obstacle = listener.rejection().or(certificate_problem.as_ref());
    let obstacle = obstacle.map(|problem| Problem::new("Invalid", &problem.message));
    let warning =
        Some(&*listener.hostname).filter(|host| !host.is_empty()).and_then(|host| environment.host_warning(host));
    conditions.report("Programmed", obstacle.as_ref(), warning.as_deref().unwrap_or("the listener is served"));
    let kinds_problem =
        listener.has_unsupported_kinds.then(|| Problem::new("InvalidRouteKinds", "only HTTPRoutes are supported"));
    conditions.report("ResolvedRefs", certificate_problem.or(kinds_problem).as_ref(), "all references are valid");
    match &listener.conflict {
        Some(conflict) => conditions.set("Conflicted", true, conflict.reason, &conflict.message),
        None => conditions.set("Conflicted", false, "NoConflicts", "the listener is distinct from the others"),
    }
}

/// Returns the status of a route that is within the cluster's limits, or `None` if it is up to date.
pub(super) fn of_http_route(
    attachments: &Attachments,
    route: &HttpRoute,
    environment: &dyn Environment,
) -> Option<Value> {
    let backends = route.spec.actions().flat_map(|action| &action.backends);
    let unresolved = backends.map(|backend| environment.check_backend(route, &backend.service)).find_map(Result::err);
    let invalid_rule = route.spec.rules().iter().enumerate().find_map(|(index, rule)| {
        Some(rule.action.as_ref().err()?.clone().at(format!("rules[{index}] responds with 500")))
    });
    let has_valid_rule = route.spec.actions().next().is_some();
    let host_warning = |attached: ListenerSet| {
        attachments.served_hostnames(route, attached).find_map(|host| environment.host_warning(host))
    };
    parents_status(attachments, route, environment.now(), |parent, conditions| {
        match (attachments.attach(route, parent), &invalid_rule) {
            (Some(Err(problem)), _) => conditions.report("Accepted", Some(&problem), ""),
            (_, Some(problem)) if !has_valid_rule => conditions.report("Accepted", Some(problem), ""),
            (attached, _) => {
                let warning = attached.and_then(Result::ok).and_then(host_warning);
                conditions.report("Accepted", None, warning.as_deref().unwrap_or("the route is attached"));
                if let Some(problem) = &invalid_rule {
                    conditions.set("PartiallyInvalid", true, problem.reason, &format!("Dropped Rule: {problem}"));
                }
            }
        }
        conditions.report("ResolvedRefs", unresolved.as_ref(), "all backends are valid");
    })
}

/// Returns the status of a route of an unsupported kind or beyond the limits, or `None` if it is up to date.
pub(super) fn of_unserved_route<const KIND: usize>(
    attachments: &Attachments,
    route: &Route<KIND>,
    now: Timestamp,
) -> Option<Value> {
    let problem = route.spec.content.as_ref().err().cloned().unwrap_or_else(Attachments::limit_problem);
    parents_status(attachments, route, now, |_, conditions| conditions.report("Accepted", Some(&problem), ""))
}

/// Replaces this controller's entries of `parents` with one for each of its Gateways that the route names.
fn parents_status<const KIND: usize>(
    attachments: &Attachments,
    route: &Route<KIND>,
    now: Timestamp,
    set_conditions: impl Fn(&Reference, &mut Conditions<'_>),
) -> Option<Value> {
    let entries = route.status["parents"].as_array().into_iter().flatten();
    let (old, foreign): (Vec<&Value>, Vec<&Value>) = entries.partition(|old| old["controllerName"] == CONTROLLER_NAME);
    let own_parents =
        route.spec.parents.iter().filter(|parent| attachments.gateway(route.namespace(), parent).is_some());
    let entry_for = |parent: &Reference| {
        let reference = parent_reference(parent);
        let old_entry = old.iter().copied().find(|old| old["parentRef"] == reference).unwrap_or(&Value::Null);
        let mut conditions = Conditions::new(route, old_entry, now);
        set_conditions(parent, &mut conditions);
        json!({"parentRef": reference, "controllerName": CONTROLLER_NAME, "conditions": conditions.new})
    };
    let new: Vec<Value> = own_parents.map(entry_for).collect();
    let is_changed = new.iter().ne(old.iter().copied());
    is_changed.then(|| json!({"parents": foreign.into_iter().chain(&new).collect::<Vec<_>>()}))
}

fn parent_reference(parent: &Reference) -> Value {
    let mut reference = json!({
        "group": GROUP, "kind": "Gateway", "namespace": parent.namespace, "name": parent.name,
        "sectionName": parent.section_name, "port": parent.port,
    });
    if let Some(fields) = reference.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    reference
}
