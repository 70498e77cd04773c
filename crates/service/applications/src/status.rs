//! Computes the status of each object from the reports of the running components. Nothing here performs I/O.

use crate::children::LinkSpec;
use crate::links::LinkDenied;
use crate::process::State;
use crate::render::Application;
use crate::{Health, Kind};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A summary of the state of a component or root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
enum Phase {
    /// It is not ready yet.
    Starting,
    /// It works.
    Running,
    /// It is healthy, and declines new work.
    Suspended,
    /// It cannot do its work.
    Degraded,
    /// The process was started without this role.
    Stopped,
}

/// The observed state of a root.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RootStatus {
    /// The generation of the spec that the components have applied.
    observed_generation: i64,
    /// A summary of the conditions.
    phase: Phase,
    /// The reason why the root is not ready.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    /// The number of ready components, and of all components, such as 3/4.
    ready_components: String,
    /// The Components that are in the phase Suspended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    suspended_components: Vec<String>,
    /// The bound address of each Exposure.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, String>,
    /// Ready and Suspended.
    conditions: Vec<Condition>,
}

/// The observed state of a Component.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ComponentStatus {
    /// A summary of the state.
    phase: Phase,
    /// The reason why the component is not ready.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
    /// Ready and Suspended.
    conditions: Vec<Condition>,
}

/// The observed state of a Service.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ServiceStatus {
    /// The bound addresses of the Service's Exposures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    endpoints: Vec<String>,
}

/// The observed state of an Exposure.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ExposureStatus {
    /// The socket address that the listener has bound, the ticket of an iroh endpoint, or the URL at an ingress relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<String>,
}

/// The observed state of a ComponentLink.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct LinkStatus {
    /// Whether the link is in effect.
    accepted: bool,
    /// The reason why the link is not accepted.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message: String,
}

/// The cause of a Ready condition that is false.
struct Problem {
    phase: Phase,
    reason: &'static str,
    message: String,
}

/// Returns the status that a stored object should have, or `None` if it is about to be pruned.
pub(crate) fn compute(state: &State, kind: Kind, name: &str, object: &Value, now: Timestamp) -> Option<Value> {
    let mut applications = state.applications.iter();
    Some(match kind {
        Kind::Component => {
            let application = applications.find(|application| application.components.contains_key(name))?;
            let problem = component_problem(state, application, name);
            let (phase, message) = summarize(problem.as_ref(), application.components[name].suspend);
            let reason = match phase {
                Phase::Suspended => "Suspended",
                _ if application.components[name].suspend => "NotConfirmed",
                _ => "NotSuspended",
            };
            let suspended = condition("Suspended", phase == Phase::Suspended, reason, "", object, now);
            json!(ComponentStatus { phase, message, conditions: vec![ready(problem.as_ref(), object, now), suspended] })
        }
        Kind::Service => {
            let exposures = &applications.find(|application| application.services.contains_key(name))?.exposures;
            let own = exposures.iter().filter(|(_, exposure)| exposure.service == name);
            json!(ServiceStatus { endpoints: own.filter_map(|(name, _)| state.addresses.get(name).cloned()).collect() })
        }
        Kind::Exposure => json!(ExposureStatus { address: state.addresses.get(name).cloned() }),
        Kind::ComponentLink => {
            let link = LinkSpec::deserialize(&object["spec"]).ok()?;
            let accepted = applications.any(|application| application.links.contains(&link));
            let message = if accepted { "" } else { "spec.from does not name a Component that calls spec.to" };
            json!(LinkStatus { accepted, message: message.into() })
        }
        _ => match applications.find(|application| application.root.kind() == kind) {
            Some(application) => json!(running_root(state, application, object, now)),
            None => json!(stopped_root(kind, object, now)),
        },
    })
}

/// Returns the combined health of all components.
pub(crate) fn overall_health(state: &State) -> Health {
    match state.applications.iter().find_map(|application| worst(problems(state, application))) {
        None => Health::Running,
        Some(Problem { phase: Phase::Starting, .. }) => Health::Starting,
        Some(problem) => Health::Degraded(problem.message),
    }
}

fn component_problem(state: &State, application: &Application, name: &str) -> Option<Problem> {
    let degraded = |reason, message| Some(Problem { phase: Phase::Degraded, reason, message });
    if let Some(link) = application.links.iter().find(|link| link.from == name && !state.links.contains(link)) {
        return degraded("LinkMissing", LinkDenied(link.clone()).to_string());
    }
    if let Some(error) = state.apply_error(name) {
        return degraded("ApplyFailed", format!("{name} cannot apply its settings: {error}"));
    }
    match state.health.get(name) {
        Some(Health::Degraded(message)) => degraded("Unhealthy", format!("{name}: {message}")),
        Some(Health::Running) | None if state.is_started => None,
        _ => Some(Problem { phase: Phase::Starting, reason: "Starting", message: format!("{name} is starting") }),
    }
}

fn problems(state: &State, application: &Application) -> Vec<Problem> {
    application.components.keys().filter_map(|name| component_problem(state, application, name)).collect()
}

fn worst(problems: Vec<Problem>) -> Option<Problem> {
    problems.into_iter().min_by_key(|problem| problem.phase != Phase::Degraded)
}

fn summarize(problem: Option<&Problem>, is_suspended: bool) -> (Phase, String) {
    match problem {
        Some(problem) => (problem.phase, problem.message.clone()),
        None if is_suspended => (Phase::Suspended, String::new()),
        None => (Phase::Running, String::new()),
    }
}

fn running_root(state: &State, application: &Application, object: &Value, now: Timestamp) -> RootStatus {
    let (problems, total) = (problems(state, application), application.components.len());
    let ready_components = format!("{}/{total}", total - problems.len());
    let problem = worst(problems);
    let (phase, message) = summarize(problem.as_ref(), application.is_suspended());
    let (reason, explanation) = match (application.root.suspend(), application.is_parent_suspended) {
        (true, _) => ("Suspended", "spec.suspend is true"),
        (false, true) => ("ParentSuspended", "a root that this one belongs to is suspended"),
        (false, false) => ("NotSuspended", ""),
    };
    let suspended = condition("Suspended", application.is_suspended(), reason, explanation, object, now);
    let mut addresses = state.addresses.clone();
    addresses.retain(|name, _| application.exposures.contains_key(name));
    let conditions = vec![ready(problem.as_ref(), object, now), suspended];
    let mut suspended_components = Vec::new();
    for (name, spec) in &application.components {
        if spec.suspend && component_problem(state, application, name).is_none() {
            suspended_components.push(name.clone());
        }
    }
    RootStatus {
        observed_generation: generation(object),
        phase,
        message,
        ready_components,
        suspended_components,
        addresses,
        conditions,
    }
}

fn stopped_root(kind: Kind, object: &Value, now: Timestamp) -> RootStatus {
    let message = format!("this server does not run a {kind}; start {}, or delete the object", kind.command());
    let problem = Problem { phase: Phase::Stopped, reason: "Stopped", message };
    RootStatus {
        observed_generation: generation(object),
        phase: problem.phase,
        conditions: vec![ready(Some(&problem), object, now)],
        message: problem.message,
        ready_components: "0/0".into(),
        suspended_components: Vec::new(),
        addresses: BTreeMap::new(),
    }
}

fn generation(object: &Value) -> i64 {
    object["metadata"]["generation"].as_i64().unwrap_or_default()
}

fn ready(problem: Option<&Problem>, object: &Value, now: Timestamp) -> Condition {
    let (reason, message) = problem.map_or(("Running", ""), |problem| (problem.reason, &problem.message));
    condition("Ready", problem.is_none(), reason, message, object, now)
}

/// Builds a condition. It keeps the transition time that `object` has, unless the value has changed.
fn condition(type_: &str, value: bool, reason: &str, message: &str, object: &Value, now: Timestamp) -> Condition {
    let status = conditions::status(value);
    let unchanged = conditions::find_with_status(conditions::of_status(&object["status"]), type_, status);
    let since = unchanged.and_then(|stored| Time::deserialize(&stored["lastTransitionTime"]).ok());
    let condition = conditions::new(type_, status, reason, message, since.map_or(now, |time| time.0));
    Condition { observed_generation: Some(generation(object)), ..condition }
}
