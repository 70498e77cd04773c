//! Computes and enforces ResourceQuota usage. The API server writes the resulting `status.used` in the same transaction
//! as the object. Source: upstream's plugin `ResourceQuota` and its evaluators.

mod scopes;
mod usage;

pub use usage::tracked_kinds;

use super::resources::Amounts;
use crate::builtin::common::quantities::resource_quantities;
use crate::builtin::common::value::str_field;
use crate::definition::GroupResource;
use crate::quantity::Quantity;
use serde_json::{Map, Value, json};

/// Whether quotas track this kind. Events are exempt.
pub fn is_tracked(kind: &GroupResource) -> bool {
    !kind.is_events()
}

/// Whether an update can change the object's quota usage.
pub fn update_affects_usage(kind: &GroupResource, old: &Value, new: &Value) -> bool {
    usage::depends_on_content(kind) && usage_and_scopes(kind, old) != usage_and_scopes(kind, new)
}

fn usage_and_scopes(kind: &GroupResource, object: &Value) -> (Amounts, Vec<String>) {
    (usage::compute(kind, object), scopes::mutable_scope_inputs(kind, object))
}

/// Returns the object's usage of `quota`, which is empty if the object is out of scope.
fn scoped_usage(quota: &Value, kind: &GroupResource, object: Option<&Value>) -> Amounts {
    let Some(object) = object.filter(|object| scopes::is_in_scope(&quota["spec"], kind, object)) else {
        return Amounts::new();
    };
    let mut amounts_used = usage::compute(kind, object);
    amounts_used.retain(|name, _| quota["spec"]["hard"].get(name).is_some());
    amounts_used
}

/// Returns the new `status.used` after `old` is replaced by `new`, or `None` if usage is unchanged.
///
/// # Errors
/// Fails if the quota would be exceeded or a required request or limit is missing.
pub fn charge(
    quota: &Value,
    kind: &GroupResource,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Result<Option<Value>, String> {
    let (old_usage, new_usage) = (scoped_usage(quota, kind, old), scoped_usage(quota, kind, new));
    let name = str_field(&quota["metadata"], "name");
    let needs_check =
        |new: &&Value| (old.is_none() || new_usage != old_usage) && scopes::is_in_scope(&quota["spec"], kind, new);
    if let Some(new) = new.filter(needs_check) {
        usage::check_required_resources(&quota["spec"], kind, new)
            .map_err(|message| format!("failed quota: {name}: {message}"))?;
    }
    let mut used = parse_status_used(quota);
    let mut exceeded = Vec::new();
    let mut changed = false;
    for resource in old_usage.keys().chain(new_usage.keys().filter(|name| !old_usage.contains_key(*name))) {
        let amount_in = |amounts_used: &Amounts| amounts_used.get(resource).copied().unwrap_or_default();
        let delta = amount_in(&new_usage) - amount_in(&old_usage);
        if delta.is_zero() {
            continue;
        }
        changed = true;
        let current = used.entry(resource.clone()).or_default();
        let hard = Quantity::from_value(&quota["spec"]["hard"][resource]).unwrap_or_default();
        if !delta.is_negative() && *current + delta > hard {
            exceeded.push((resource.as_str(), delta, *current, hard));
        }
        // Clamp at zero, because the object may never have been charged.
        *current = (*current + delta).max(Quantity::ZERO);
    }
    if !exceeded.is_empty() {
        exceeded.sort_unstable_by_key(|(resource, ..)| *resource);
        let format_amounts = |select: fn(&(&str, Quantity, Quantity, Quantity)) -> Quantity| {
            let pairs: Vec<_> = exceeded.iter().map(|entry| format!("{}={}", entry.0, select(entry))).collect();
            pairs.join(",")
        };
        return Err(format!(
            "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
            format_amounts(|&(_, requested, _, _)| requested),
            format_amounts(|&(_, _, used, _)| used),
            format_amounts(|&(_, _, _, hard)| hard)
        ));
    }
    Ok(changed.then(|| to_json(used)))
}

fn parse_status_used(quota: &Value) -> Amounts {
    resource_quantities(&quota["status"], "used").map(|(name, amount)| (name.to_owned(), amount)).collect()
}

fn to_json(amounts: Amounts) -> Value {
    amounts.into_iter().map(|(name, amount)| (name, amount.to_string().into())).collect::<Map<_, Value>>().into()
}

/// Recomputes a quota's usage from the objects in its namespace.
#[derive(Debug)]
pub struct UsageCounter<'a> {
    quota: &'a Value,
    used: Amounts,
}

impl<'a> UsageCounter<'a> {
    /// Starts with zero usage.
    pub fn new(quota: &'a Value) -> Self {
        let used =
            resource_quantities(&quota["spec"], "hard").map(|(name, _)| (name.to_owned(), Quantity::ZERO)).collect();
        Self { quota, used }
    }

    /// Adds the usage of one object.
    pub fn add(&mut self, kind: &GroupResource, object: &Value) {
        super::resources::add_amounts(&mut self.used, &scoped_usage(self.quota, kind, Some(object)));
    }

    /// The status of the quota.
    pub fn status(self) -> Value {
        let hard = self.quota["spec"].get("hard").cloned().unwrap_or_else(|| json!({}));
        json!({"hard": hard, "used": to_json(self.used)})
    }
}

#[cfg(test)]
mod tests;
