//! Applies a RuntimeClass's overhead and scheduling constraints to Pods. Source: upstream's plugin `RuntimeClass`.

use super::append_to_list;
use crate::builtin::common::quantities::resource_quantities;
use crate::builtin::common::value::{
    ensure_object, is_empty, is_set, list_field, map_entries, object_field_mut, set_field, str_field,
};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::{BTreeMap, HashSet};

const OVERHEAD_MISMATCH_MESSAGE: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

/// Copies the class's overhead, node selector and tolerations to a new Pod.
pub(super) fn mutate(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let name = str_field(&pod["spec"], "runtimeClassName").to_owned();
    if name.is_empty() {
        return Ok(());
    }
    let class = class.ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))?;
    let Some(spec) = object_field_mut(pod, "spec") else {
        return Ok(());
    };
    if is_set(class, "overhead") {
        if is_set(spec, "overhead") && !overhead_matches(class, spec) {
            return Err(OVERHEAD_MISMATCH_MESSAGE.into());
        }
        if !is_empty(&class["overhead"], "podFixed") {
            set_field(spec, "overhead", class["overhead"]["podFixed"].clone());
        }
    }
    let scheduling = &class["scheduling"];
    for (key, value) in map_entries(scheduling, "nodeSelector") {
        let expected = value.as_str().unwrap_or_default();
        let Some(selector) = ensure_object(spec, "nodeSelector") else { continue };
        match selector.get(key).and_then(Value::as_str) {
            Some(actual) if actual != expected => {
                return Err(format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {expected}; \
                     pod.spec.nodeSelector[{key}] = {actual}"
                ));
            }
            _ => selector.insert(key.clone(), value.clone()),
        };
    }
    let mut present: HashSet<Value> = list_field(spec, "tolerations").iter().cloned().collect();
    for toleration in list_field(scheduling, "tolerations") {
        if present.insert(toleration.clone()) {
            append_to_list(spec, "tolerations", toleration.clone());
        }
    }
    Ok(())
}

/// Rejects a Pod whose overhead differs from that of its class.
pub(super) fn check(pod: &Value, class: Option<&Value>) -> Result<(), String> {
    let spec = &pod["spec"];
    match class.filter(|class| is_set(class, "overhead")) {
        Some(class) if !overhead_matches(class, spec) => Err(OVERHEAD_MISMATCH_MESSAGE.into()),
        None if !is_empty(spec, "overhead") => {
            Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".into())
        }
        _ => Ok(()),
    }
}

fn overhead_matches(class: &Value, spec: &Value) -> bool {
    let parse = |value: &Value, field| -> BTreeMap<String, Quantity> {
        resource_quantities(value, field).map(|(name, amount)| (name.to_owned(), amount)).collect()
    };
    parse(&class["overhead"], "podFixed") == parse(spec, "overhead")
}
