//! Computes a Pod's effective resource requests and limits. Source: k8s.io/component-helpers `resource`.

use crate::builtin::common::quantities::resource_quantities;
use crate::builtin::common::value::{list_field, str_field};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

/// Quantities by resource name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// The `requests` or `limits` of a container or a Pod.
pub(super) fn declared_resources(owner: &Value, field: &str) -> Amounts {
    resource_quantities(&owner["resources"], field).map(|(name, amount)| (name.to_owned(), amount)).collect()
}

/// Returns the effective `requests` or `limits` of a Pod spec. App containers and sidecars run concurrently and are
/// summed. Other init containers run one at a time, so only their peak counts.
pub(crate) fn pod_totals(spec: &Value, field: &str) -> Amounts {
    let mut total = Amounts::new();
    for container in list_field(spec, "containers") {
        add_amounts(&mut total, &declared_resources(container, field));
    }
    let (mut sidecar_total, mut init_peak) = (Amounts::new(), Amounts::new());
    for container in list_field(spec, "initContainers") {
        let mut demand = declared_resources(container, field);
        if is_sidecar(container) {
            add_amounts(&mut total, &demand);
            add_amounts(&mut sidecar_total, &demand);
            demand = sidecar_total.clone();
        } else {
            add_amounts(&mut demand, &sidecar_total);
        }
        merge_max(&mut init_peak, demand);
    }
    merge_max(&mut total, init_peak);
    // Pod-level resources override the container totals.
    let pod_level = declared_resources(spec, field);
    total.extend(pod_level.into_iter().filter(|(name, _)| is_pod_level_resource(name)));
    total
}

/// Whether an init container keeps running.
pub(crate) fn is_sidecar(container: &Value) -> bool {
    str_field(container, "restartPolicy") == "Always"
}

/// Whether the resource can be set at Pod level.
pub(crate) fn is_pod_level_resource(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

pub(super) fn add_amounts(total: &mut Amounts, extra: &Amounts) {
    for (name, amount) in extra {
        *total.entry(name.clone()).or_default() += *amount;
    }
}

fn merge_max(total: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        let current = total.entry(name).or_insert(amount);
        *current = (*current).max(amount);
    }
}
