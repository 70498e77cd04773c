//! `policy/v1`: PodDisruptionBudget, and the budget checks for evictions.

use crate::builtin::common::columns::{age_column, integer_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{ensure_object, int_field, is_set, list_field, set_field, str_field};
use crate::builtin::groups::core::template::{IntOrPercent, validate_int_or_percent, validate_label_selector};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;
use crate::definition::{PrinterColumn, Rules};
use crate::selector::LabelSelector;
use crate::status::{ApiError, FieldError};
use serde_json::{Value, json};

const BUDGET: Rules = Rules { default: None, prepare: Some(prepare), validate: Some(validate) };

/// Maximum entries in `status.disruptedPods` awaiting the controller.
const MAX_DISRUPTED_PODS: usize = 2000;
/// Retry delay when the controller has not yet observed the budget.
const STALE_RETRY_SECONDS: u64 = 10;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("policy", "policy.v1", "PodDisruptionBudget", "poddisruptionbudgets", Namespaced)
            .short_name("pdb")
            .status_subresource()
            .columns(columns())
            .rules(BUDGET),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Min Available", "Minimum number of available Pods.", |object, _| {
            int_or_percent_cell(&object["spec"]["minAvailable"])
        }),
        string_column("Max Unavailable", "Maximum number of unavailable Pods.", |object, _| {
            int_or_percent_cell(&object["spec"]["maxUnavailable"])
        }),
        integer_column("Allowed Disruptions", "How many Pods may be evicted now.", |object, _| {
            int_field(&object["status"], "disruptionsAllowed").unwrap_or(0).into()
        }),
        age_column(),
    ]
}

fn int_or_percent_cell(amount: &Value) -> Value {
    match amount {
        Value::Null => "N/A".into(),
        Value::String(text) => text.as_str().into(),
        other => other.to_string().into(),
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        let status = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0});
        set_field(new, "status", status);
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
        if let Some(IntOrPercent::Percent(101..)) = validate_int_or_percent(&mut errors, &spec[field], &path) {
            errors.invalid(&path, spec[field].clone(), "must not be greater than 100%");
        }
    }
    if is_set(spec, "selector") {
        validate_label_selector(&mut errors, &spec["selector"], "spec.selector");
    }
    let policy = str_field(spec, "unhealthyPodEvictionPolicy");
    if is_set(spec, "unhealthyPodEvictionPolicy") && !matches!(policy, "AlwaysAllow" | "IfHealthyBudget") {
        let supported = &["AlwaysAllow", "IfHealthyBudget"];
        errors.unsupported("spec.unhealthyPodEvictionPolicy", policy, supported);
    }
    errors.finish()
}

/// Returns the budget that evicting `pod` must be charged to, if any.
///
/// # Errors
/// Fails if more than one budget selects the Pod.
pub fn budget_of<'a>(pod: &Value, budgets: &'a [Value]) -> Result<Option<&'a Value>, ApiError> {
    let phase = str_field(&pod["status"], "phase");
    if matches!(phase, "Succeeded" | "Failed" | "Pending") || is_set(&pod["metadata"], "deletionTimestamp") {
        return Ok(None);
    }
    let selects_pod = |budget: &&Value| {
        let selector = &budget["spec"]["selector"];
        selector.is_object()
            && LabelSelector::from_object(selector).is_ok_and(|selector| selector.matches(&pod["metadata"]["labels"]))
    };
    let mut matching = budgets.iter().filter(selects_pod);
    let budget = matching.next();
    if matching.next().is_some() {
        let reason = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(ApiError::internal(reason));
    }
    // An unready Pod is not charged if the budget is met or its policy is `AlwaysAllow`.
    let is_charged = budget.is_none_or(|budget| {
        let status = |field| int_field(&budget["status"], field).unwrap_or(0);
        let is_budget_met = status("currentHealthy") >= status("desiredHealthy") && status("desiredHealthy") > 0;
        is_ready(pod) || !(is_budget_met || str_field(&budget["spec"], "unhealthyPodEvictionPolicy") == "AlwaysAllow")
    });
    Ok(budget.filter(|_| is_charged))
}

fn is_ready(pod: &Value) -> bool {
    let conditions = list_field(&pod["status"], "conditions");
    conditions
        .iter()
        .any(|condition| str_field(condition, "type") == "Ready" && str_field(condition, "status") == "True")
}

/// Charges an eviction to the budget. `now` is in RFC 3339 format.
///
/// # Errors
/// Fails if the budget allows no disruption or its status is stale.
pub fn charge_eviction(budget: &mut Value, pod_name: &str, now: &str) -> Result<(), ApiError> {
    let budget_name = str_field(&budget["metadata"], "name").to_owned();
    let status = |field: &str| int_field(&budget["status"], field).unwrap_or(0);
    let too_many_requests = |message: &str, cause: String, retry_after_seconds: Option<u64>| {
        let mut details = json!({"causes": [{"reason": "DisruptionBudget", "message": cause}]});
        if let Some(seconds) = retry_after_seconds {
            details["retryAfterSeconds"] = seconds.into();
        }
        ApiError::new(429, "TooManyRequests", message).with_details(details)
    };
    let violation_message = "Cannot evict pod as it would violate the pod's disruption budget.";
    if status("observedGeneration") < int_field(&budget["metadata"], "generation").unwrap_or(0) {
        let cause = format!("The disruption budget {budget_name} is still being processed by the server.");
        return Err(too_many_requests(violation_message, cause, Some(STALE_RETRY_SECONDS)));
    }
    let forbidden = |reason: &str| ApiError::forbidden("policy", "poddisruptionbudgets", &budget_name, reason);
    let disruptions_allowed = status("disruptionsAllowed");
    if disruptions_allowed < 0 {
        return Err(forbidden("pdb disruptions allowed is negative"));
    }
    let disrupted = budget["status"]["disruptedPods"].as_object().map_or(0, serde_json::Map::len);
    if disrupted > MAX_DISRUPTED_PODS {
        return Err(forbidden("DisruptedPods map too big - too many evictions not confirmed by PDB controller"));
    }
    if disruptions_allowed == 0 {
        let (desired, current) = (status("desiredHealthy"), status("currentHealthy"));
        let cause =
            format!("The disruption budget {budget_name} needs {desired} healthy pods and has {current} currently");
        return Err(too_many_requests(violation_message, cause, None));
    }
    let Some(status) = budget.get_mut("status") else { return Ok(()) };
    set_field(status, "disruptionsAllowed", disruptions_allowed - 1);
    if let Some(disrupted) = ensure_object(status, "disruptedPods") {
        disrupted.insert(pod_name.to_owned(), now.into());
    }
    Ok(())
}
