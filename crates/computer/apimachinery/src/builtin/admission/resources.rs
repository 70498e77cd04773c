//! Computes a Pod's effective resource requests and limits. Source: k8s.io/component-helpers `resource`.

use crate::builtin::common::quantities::amounts;
use crate::builtin::common::value::{list, text};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

/// Quantities by resource name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// The `requests` or `limits` of a container or a Pod.
pub(super) fn declared(owner: &Value, field: &str) -> Amounts {
    amounts(&owner["resources"], field).map(|(name, amount)| (name.to_owned(), amount)).collect()
}

/// Returns the effective `requests` or `limits` of a Pod spec. App containers and sidecars run concurrently and are
/// summed. Other init containers run one at a time, so only their peak counts.
pub(crate) fn pod_totals(spec: &Value, field: &str) -> Amounts {
    let mut total = Amounts::new();
    for container in list(spec, "containers") {
        add(&mut total, &declared(container, field));
    }
    let (mut sidecars, mut highest) = (Amounts::new(), Amounts::new());
    for container in list(spec, "initContainers") {
        let mut needed = declared(container, field);
        if is_sidecar(container) {
            add(&mut total, &needed);
            add(&mut sidecars, &needed);
            needed = sidecars.clone();
        } else {
            add(&mut needed, &sidecars);
        }
        merge_max(&mut highest, needed);
    }
    merge_max(&mut total, highest);
    // Pod-level resources override the container totals.
    let pod_level = declared(spec, field);
    total.extend(pod_level.into_iter().filter(|(name, _)| is_pod_level_resource(name)));
    total
}

/// Whether an init container keeps running.
pub(crate) fn is_sidecar(container: &Value) -> bool {
    text(container, "restartPolicy") == "Always"
}

/// Whether the resource can be set at Pod level.
pub(crate) fn is_pod_level_resource(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

pub(super) fn add(total: &mut Amounts, extra: &Amounts) {
    for (name, amount) in extra {
        *total.entry(name.clone()).or_default() += *amount;
    }
}

fn merge_max(total: &mut Amounts, to: Amounts) {
    for (name, amount) in to {
        let current = total.entry(name).or_insert(amount);
        *current = (*current).max(amount);
    }
}
