//! `policy/v1`: PodDisruptionBudgets, and what they say of an eviction.

use super::columns::{age, name, number, string};
use super::errors::Errors;
use super::template::{Amount, amount, label_selector};
use super::value::{int, is_set, list, object, set, text};
use crate::definition::{PrinterColumn, Rules};
use crate::selector::LabelSelector;
use crate::status::{ApiError, FieldError};
use serde_json::{Value, json};

pub(super) const BUDGET: Rules = Rules { default: None, prepare: Some(prepare), validate: Some(validate) };

/// Evictions that a budget remembers until its controller has seen them.
const MAX_DISRUPTED: usize = 2000;
/// How long a client is asked to wait for a budget that its controller has not looked at, seconds.
const UNSEEN_RETRY: u64 = 10;

pub(super) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Min Available", "The least number of Pods that must be there.", |o, _| {
            shown(&o["spec"]["minAvailable"])
        }),
        string("Max Unavailable", "The greatest number of Pods that may be missing.", |o, _| {
            shown(&o["spec"]["maxUnavailable"])
        }),
        number("Allowed Disruptions", "How many Pods may be evicted now.", |o, _| {
            int(&o["status"], "disruptionsAllowed").unwrap_or(0).into()
        }),
        age(),
    ]
}

fn shown(amount: &Value) -> Value {
    match amount {
        Value::Null => "N/A".into(),
        Value::String(text) => text.as_str().into(),
        other => other.to_string().into(),
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        let none = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0});
        set(new, "status", none);
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    if is_set(spec, "minAvailable") && is_set(spec, "maxUnavailable") {
        errors.invalid("spec", spec.clone(), "minAvailable and maxUnavailable cannot be both set");
    }
    for field in ["minAvailable", "maxUnavailable"] {
        let path = format!("spec.{field}");
        if let Some(Amount::Percent(101..)) = amount(&mut errors, &spec[field], &path) {
            errors.invalid(&path, spec[field].clone(), "must not be greater than 100%");
        }
    }
    if is_set(spec, "selector") {
        label_selector(&mut errors, &spec["selector"], "spec.selector");
    }
    let policy = text(spec, "unhealthyPodEvictionPolicy");
    if is_set(spec, "unhealthyPodEvictionPolicy") && !matches!(policy, "AlwaysAllow" | "IfHealthyBudget") {
        let supported = &["AlwaysAllow", "IfHealthyBudget"];
        errors.unsupported("spec.unhealthyPodEvictionPolicy", policy, supported);
    }
    errors.finish()
}

/// The budget that has a say in the eviction of a Pod.
///
/// # Errors
/// When more than one has.
pub fn budget_of<'a>(pod: &Value, budgets: &'a [Value]) -> Result<Option<&'a Value>, ApiError> {
    let phase = text(&pod["status"], "phase");
    if matches!(phase, "Succeeded" | "Failed" | "Pending") || is_set(&pod["metadata"], "deletionTimestamp") {
        return Ok(None);
    }
    let selects = |budget: &&Value| {
        let selector = &budget["spec"]["selector"];
        selector.is_object()
            && LabelSelector::from_object(selector).is_ok_and(|selector| selector.matches(&pod["metadata"]["labels"]))
    };
    let mut of_pod = budgets.iter().filter(selects);
    let budget = of_pod.next();
    if of_pod.next().is_some() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(ApiError::internal(why));
    }
    // What does not work is no loss to a budget that is met.
    let healthy = budget.is_none_or(|budget| {
        let status = |field| int(&budget["status"], field).unwrap_or(0);
        let met = status("currentHealthy") >= status("desiredHealthy") && status("desiredHealthy") > 0;
        is_ready(pod) || !(met || text(&budget["spec"], "unhealthyPodEvictionPolicy") == "AlwaysAllow")
    });
    Ok(budget.filter(|_| healthy))
}

fn is_ready(pod: &Value) -> bool {
    let conditions = list(&pod["status"], "conditions");
    conditions.iter().any(|condition| text(condition, "type") == "Ready" && text(condition, "status") == "True")
}

/// Takes the eviction of a Pod off its budget, at a time in RFC 3339.
///
/// # Errors
/// When the budget does not allow it.
pub fn take(budget: &mut Value, pod: &str, now: &str) -> Result<(), ApiError> {
    let budget_name = text(&budget["metadata"], "name").to_owned();
    let status = |field: &str| int(&budget["status"], field).unwrap_or(0);
    let refused = |message: &str, cause: String, retry: Option<u64>| {
        let mut details = json!({"causes": [{"reason": "DisruptionBudget", "message": cause}]});
        if let Some(seconds) = retry {
            details["retryAfterSeconds"] = seconds.into();
        }
        ApiError::new(429, "TooManyRequests", message).with_details(details)
    };
    let violates = "Cannot evict pod as it would violate the pod's disruption budget.";
    if status("observedGeneration") < int(&budget["metadata"], "generation").unwrap_or(0) {
        let cause = format!("The disruption budget {budget_name} is still being processed by the server.");
        return Err(refused(violates, cause, Some(UNSEEN_RETRY)));
    }
    let forbidden = |why: &str| ApiError::forbidden("policy", "poddisruptionbudgets", &budget_name, why);
    let allowed = status("disruptionsAllowed");
    if allowed < 0 {
        return Err(forbidden("pdb disruptions allowed is negative"));
    }
    let disrupted = budget["status"]["disruptedPods"].as_object().map_or(0, serde_json::Map::len);
    if disrupted > MAX_DISRUPTED {
        return Err(forbidden("DisruptedPods map too big - too many evictions not confirmed by PDB controller"));
    }
    if allowed == 0 {
        let (wanted, have) = (status("desiredHealthy"), status("currentHealthy"));
        let cause = format!("The disruption budget {budget_name} needs {wanted} healthy pods and has {have} currently");
        return Err(refused(violates, cause, None));
    }
    let Some(status) = budget.get_mut("status") else { return Ok(()) };
    set(status, "disruptionsAllowed", allowed - 1);
    if let Some(disrupted) = object(status, "disruptedPods") {
        disrupted.insert(pod.to_owned(), now.into());
    }
    Ok(())
}
