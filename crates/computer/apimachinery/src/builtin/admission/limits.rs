//! LimitRanges: what containers get that do not say what they need, and how much one container, Pod or claim
//! may ask for. Source: upstream's plugin `LimitRanger`.

use super::resources::{Amounts, of_pod, own};
use crate::builtin::quantities::amounts;
use crate::builtin::value::{each, existing, list, object, set, text};
use crate::quantity::Quantity;
use serde_json::{Value, json};

/// Tells what a Pod did not say itself.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Gives the containers of a new Pod the requests and limits that they do not have.
pub(super) fn complete(pod: &mut Value, ranges: &[Value]) {
    for range in ranges {
        let mut told = Vec::new();
        for (containers, called) in [("containers", "container"), ("initContainers", "init container")] {
            let Some(spec) = existing(pod, "spec") else { continue };
            for container in each(spec, containers) {
                let name = text(container, "name").to_owned();
                for (field, default, word) in
                    [("requests", "defaultRequest", "request"), ("limits", "default", "limit")]
                {
                    let added = fill(container, field, of_containers(range), default);
                    if !added.is_empty() {
                        told.push(format!("{} {word} for {called} {name}", added.join(", ")));
                    }
                }
            }
        }
        if !told.is_empty()
            && let Some(annotations) = existing(pod, "metadata").and_then(|metadata| object(metadata, "annotations"))
        {
            annotations.insert(ANNOTATION.into(), format!("LimitRanger plugin set: {}", told.join("; ")).into());
        }
    }
}

fn of_type<'a>(range: &'a Value, type_: &'a str) -> impl Iterator<Item = &'a Value> {
    list(&range["spec"], "limits").iter().filter(move |limit| text(limit, "type") == type_)
}

fn of_containers(range: &Value) -> impl Iterator<Item = &Value> {
    of_type(range, "Container")
}

/// Adds to a container's requests or limits what they lack; names what was added, in order.
fn fill<'a>(container: &mut Value, field: &str, limits: impl Iterator<Item = &'a Value>, default: &str) -> Vec<String> {
    let mut added = Vec::new();
    for limit in limits {
        for (name, amount) in amounts(limit, default) {
            if container["resources"][field].get(name).is_some() {
                continue;
            }
            if !container["resources"].is_object() {
                set(container, "resources", json!({}));
            }
            if let Some(known) = existing(container, "resources").and_then(|resources| object(resources, field)) {
                known.insert(name.to_owned(), amount.to_string().into());
                added.push(name.to_owned());
            }
        }
    }
    added.sort_unstable();
    added
}

/// Checks what a Pod asks for; on a resize, `old` is the Pod before, and what stays is not asked again.
///
/// # Errors
/// Why the Pod is forbidden.
pub fn check_pod(pod: &Value, old: Option<&Value>, ranges: &[Value]) -> Result<(), String> {
    for range in ranges {
        let mut wrong = Vec::new();
        for limit in list(&range["spec"], "limits") {
            match text(limit, "type") {
                "Container" => {
                    for containers in ["containers", "initContainers"] {
                        for container in list(&pod["spec"], containers) {
                            let name = text(container, "name");
                            let known = old.and_then(|old| {
                                list(&old["spec"], containers).iter().find(|known| text(known, "name") == name)
                            });
                            let asked = |of: &Value| Asked { requests: own(of, "requests"), limits: own(of, "limits") };
                            bounds(&mut wrong, limit, &asked(container), known.map(asked).as_ref());
                        }
                    }
                }
                "Pod" => {
                    let asked = |pod: &Value| Asked {
                        requests: of_pod(&pod["spec"], "requests"),
                        limits: of_pod(&pod["spec"], "limits"),
                    };
                    bounds(&mut wrong, limit, &asked(pod), old.map(asked).as_ref());
                }
                _ => {}
            }
        }
        aggregate(wrong)?;
    }
    Ok(())
}

/// Checks how much storage a claim asks for; on an update, `old` is the claim before.
///
/// # Errors
/// Why the claim is forbidden.
pub fn check_claim(claim: &Value, old: Option<&Value>, ranges: &[Value]) -> Result<(), String> {
    const TYPE: &str = "PersistentVolumeClaim";
    let requests = own(&claim["spec"], "requests");
    let before = old.map(|old| own(&old["spec"], "requests")).unwrap_or_default();
    for range in ranges {
        let mut wrong = Vec::new();
        for limit in of_type(range, TYPE) {
            for (bound, field) in [(Bound::Least, "min"), (Bound::Most, "max")] {
                for (name, enforced) in amounts(limit, field) {
                    let asked = requests.get(name);
                    if asked.is_some() && asked == before.get(name) {
                        continue;
                    }
                    wrong.extend(bound.refusal(TYPE, name, enforced, "request", asked));
                }
            }
        }
        aggregate(wrong)?;
    }
    Ok(())
}

/// What a container or a Pod asks for.
struct Asked {
    requests: Amounts,
    limits: Amounts,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bound {
    Least,
    Most,
}

impl Bound {
    /// What is wrong with an amount; an absent one is wrong, too.
    fn refusal(
        self,
        type_: &str,
        name: &str,
        enforced: Quantity,
        what: &str,
        asked: Option<&Quantity>,
    ) -> Option<String> {
        let word = if self == Self::Least { "minimum" } else { "maximum" };
        let rule = format!("{word} {name} usage per {type_} is {enforced}");
        match asked {
            None => Some(format!("{rule}.  No {what} is specified")),
            Some(asked) if self == Self::Least && *asked < enforced || self == Self::Most && *asked > enforced => {
                Some(format!("{rule}, but {what} is {asked}"))
            }
            Some(_) => None,
        }
    }
}

fn bounds(wrong: &mut Vec<String>, limit: &Value, asked: &Asked, old: Option<&Asked>) {
    let type_ = text(limit, "type");
    let stays = |name: &str| {
        old.is_some_and(|old| {
            old.requests.get(name) == asked.requests.get(name) && old.limits.get(name) == asked.limits.get(name)
        })
    };
    for (name, enforced) in amounts(limit, "min").filter(|(name, _)| !stays(name)) {
        let (request, limit) = (asked.requests.get(name), asked.limits.get(name));
        let of_limit = || limit.and_then(|_| Bound::Least.refusal(type_, name, enforced, "limit", limit));
        wrong.extend(Bound::Least.refusal(type_, name, enforced, "request", request).or_else(of_limit));
    }
    for (name, enforced) in amounts(limit, "max").filter(|(name, _)| !stays(name)) {
        let (request, limit) = (asked.requests.get(name), asked.limits.get(name));
        let of_request = || request.and_then(|_| Bound::Most.refusal(type_, name, enforced, "request", request));
        wrong.extend(Bound::Most.refusal(type_, name, enforced, "limit", limit).or_else(of_request));
    }
    for (name, enforced) in amounts(limit, "maxLimitRequestRatio").filter(|(name, _)| !stays(name)) {
        let rule = format!("{name} max limit to request ratio per {type_} is {enforced}");
        let some = |of: &Amounts| of.get(name).copied().filter(|amount| !amount.is_zero());
        wrong.extend(match (some(&asked.requests), some(&asked.limits)) {
            (None, _) => Some(format!("{rule}, but no request is specified or request is 0")),
            (_, None) => Some(format!("{rule}, but no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                let ratio = ratio(limit, request);
                (ratio > ratio_of(enforced)).then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
            }
        });
    }
}

#[allow(clippy::cast_precision_loss)]
fn ratio(of: Quantity, to: Quantity) -> f64 {
    of.milli_value() as f64 / to.milli_value() as f64
}

fn ratio_of(amount: Quantity) -> f64 {
    ratio(amount, Quantity::from_units(1, amount.format()))
}

/// One error of many, as apimachinery's `Aggregate` puts it.
fn aggregate(mut wrong: Vec<String>) -> Result<(), String> {
    let mut seen = std::collections::HashSet::new();
    wrong.retain(|one| seen.insert(one.clone()));
    match &wrong[..] {
        [] => Ok(()),
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

#[cfg(test)]
mod tests;
