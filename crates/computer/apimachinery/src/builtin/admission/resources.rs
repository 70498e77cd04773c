//! What a Pod asks for as a whole. Source: k8s.io/component-helpers `resource`.

use crate::builtin::quantities::amounts;
use crate::builtin::value::{list, text};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

/// Amounts by the names of their resources.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// The `requests` or `limits` of a container or a Pod.
pub(super) fn own(of: &Value, field: &str) -> Amounts {
    amounts(&of["resources"], field).map(|(name, amount)| (name.to_owned(), amount)).collect()
}

/// The `requests` or `limits` of a Pod's spec: its containers run together, its init containers before them
/// and one after the other, but for those that keep running.
pub(in crate::builtin) fn of_pod(spec: &Value, field: &str) -> Amounts {
    let mut total = Amounts::new();
    for container in list(spec, "containers") {
        add(&mut total, &own(container, field));
    }
    let (mut sidecars, mut highest) = (Amounts::new(), Amounts::new());
    for container in list(spec, "initContainers") {
        let mut needed = own(container, field);
        if is_sidecar(container) {
            add(&mut total, &needed);
            add(&mut sidecars, &needed);
            needed = sidecars.clone();
        } else {
            add(&mut needed, &sidecars);
        }
        raise(&mut highest, needed);
    }
    raise(&mut total, highest);
    // What a Pod says for itself counts instead, where it can.
    let whole = own(spec, field);
    total.extend(whole.into_iter().filter(|(name, _)| is_for_pods(name)));
    total
}

/// Whether an init container keeps running.
pub(in crate::builtin) fn is_sidecar(container: &Value) -> bool {
    text(container, "restartPolicy") == "Always"
}

/// Whether a resource can be asked for by a Pod as a whole.
pub(in crate::builtin) fn is_for_pods(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

pub(super) fn add(total: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        *total.entry(name.clone()).or_default() += *amount;
    }
}

fn raise(total: &mut Amounts, to: Amounts) {
    for (name, amount) in to {
        let known = total.entry(name).or_insert(amount);
        *known = (*known).max(amount);
    }
}
