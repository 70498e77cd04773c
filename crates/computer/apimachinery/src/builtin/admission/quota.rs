//! ResourceQuotas: what the objects of a namespace may take together. Pure: the registry changes `status.used`
//! in the transaction that changes the object. Source: upstream's plugin `ResourceQuota` and its evaluators.

mod scopes;
mod usage;

pub use usage::counted;

use super::resources::Amounts;
use crate::builtin::quantities::amounts;
use crate::builtin::value::text;
use crate::definition::GroupResource;
use crate::quantity::Quantity;
use serde_json::{Map, Value, json};

/// Whether objects of a kind are counted at all. Events never were.
#[must_use]
pub fn counts(kind: &GroupResource) -> bool {
    !kind.is_events()
}

/// Whether a change of an object may change what it takes of quotas.
#[must_use]
pub fn may_differ(kind: &GroupResource, old: &Value, new: &Value) -> bool {
    usage::varies(kind) && standing(kind, old) != standing(kind, new)
}

fn standing(kind: &GroupResource, object: &Value) -> (Amounts, Vec<String>) {
    (usage::of(kind, object), scopes::facts(kind, object))
}

/// What an object takes of one quota: nothing when it is in none of its scopes.
fn share(quota: &Value, kind: &GroupResource, object: Option<&Value>) -> Amounts {
    let Some(object) = object.filter(|object| scopes::covers(&quota["spec"], kind, object)) else {
        return Amounts::new();
    };
    let mut share = usage::of(kind, object);
    share.retain(|name, _| quota["spec"]["hard"].get(name).is_some());
    share
}

/// The `status.used` of a quota when an object of a kind becomes `new`, which was `old`; `None` when it does not
/// change.
///
/// # Errors
/// Why the object is forbidden: it takes more than there is, or does not say how much.
pub fn charge(
    quota: &Value,
    kind: &GroupResource,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Result<Option<Value>, String> {
    let (before, after) = (share(quota, kind, old), share(quota, kind, new));
    let name = text(&quota["metadata"], "name");
    let asks = |new: &&Value| (old.is_none() || after != before) && scopes::covers(&quota["spec"], kind, new);
    if let Some(new) = new.filter(asks) {
        usage::check_said(&quota["spec"], kind, new).map_err(|why| format!("failed quota: {name}: {why}"))?;
    }
    let mut used = used(quota);
    let mut exceeded = Vec::new();
    let mut changed = false;
    for resource in before.keys().chain(after.keys().filter(|name| !before.contains_key(*name))) {
        let of = |share: &Amounts| share.get(resource).copied().unwrap_or_default();
        let more = of(&after) - of(&before);
        if more.is_zero() {
            continue;
        }
        changed = true;
        let known = used.entry(resource.clone()).or_default();
        let hard = Quantity::from_value(&quota["spec"]["hard"][resource]).unwrap_or_default();
        if !more.is_negative() && *known + more > hard {
            exceeded.push((resource.as_str(), more, *known, hard));
        }
        // What was taken before the quota knew of it is not given back.
        *known = (*known + more).max(Quantity::ZERO);
    }
    if !exceeded.is_empty() {
        exceeded.sort_unstable_by_key(|(resource, ..)| *resource);
        let told = |which: fn(&(&str, Quantity, Quantity, Quantity)) -> Quantity| {
            let told: Vec<_> = exceeded.iter().map(|one| format!("{}={}", one.0, which(one))).collect();
            told.join(",")
        };
        return Err(format!(
            "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
            told(|one| one.1),
            told(|one| one.2),
            told(|one| one.3)
        ));
    }
    Ok(changed.then(|| written(used)))
}

fn used(quota: &Value) -> Amounts {
    amounts(&quota["status"], "used").map(|(name, amount)| (name.to_owned(), amount)).collect()
}

fn written(amounts: Amounts) -> Value {
    amounts.into_iter().map(|(name, amount)| (name, amount.to_string().into())).collect::<Map<_, Value>>().into()
}

/// Counts anew what the objects of a namespace take of a quota.
#[derive(Debug)]
pub struct Count<'a> {
    quota: &'a Value,
    used: Amounts,
}

impl<'a> Count<'a> {
    /// Nothing is taken yet.
    #[must_use]
    pub fn new(quota: &'a Value) -> Self {
        let used = amounts(&quota["spec"], "hard").map(|(name, _)| (name.to_owned(), Quantity::ZERO)).collect();
        Self { quota, used }
    }

    /// Takes what an object takes.
    pub fn add(&mut self, kind: &GroupResource, object: &Value) {
        super::resources::add(&mut self.used, &share(self.quota, kind, Some(object)));
    }

    /// The status of the quota.
    #[must_use]
    pub fn status(self) -> Value {
        let hard = self.quota["spec"].get("hard").cloned().unwrap_or_else(|| json!({}));
        json!({"hard": hard, "used": written(self.used)})
    }
}

#[cfg(test)]
mod tests;
