//! Helpers for status conditions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// Sets a condition. `lastTransitionTime` changes only if the status does.
pub(crate) fn set(conditions: &mut Vec<Condition>, type_: &str, status: bool, reason: &str, message: &str) {
    let mut condition = conditions::new(type_, conditions::status(status), reason, message, jiff::Timestamp::now());
    condition.observed_generation =
        conditions::find(conditions, type_).and_then(|existing| existing.observed_generation);
    conditions::set(conditions, condition);
}
