//! What running Pods in a way of its own costs, and where it works. Source: upstream's plugin `RuntimeClass`.

use super::append;
use crate::builtin::quantities::amounts;
use crate::builtin::value::{entries, existing, is_empty, is_set, list, object, set, text};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

const MISMATCH: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

/// Gives a new Pod the overhead of its class, and keeps it to the nodes that have the class.
pub(super) fn complete(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let name = text(&pod["spec"], "runtimeClassName").to_owned();
    if name.is_empty() {
        return Ok(());
    }
    let class = class.ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))?;
    let Some(spec) = existing(pod, "spec") else {
        return Ok(());
    };
    if is_set(class, "overhead") {
        if is_set(spec, "overhead") && !is_same(class, spec) {
            return Err(MISMATCH.into());
        }
        if !is_empty(&class["overhead"], "podFixed") {
            set(spec, "overhead", class["overhead"]["podFixed"].clone());
        }
    }
    let scheduling = &class["scheduling"];
    for (key, value) in entries(scheduling, "nodeSelector") {
        let wanted = value.as_str().unwrap_or_default();
        let Some(selector) = object(spec, "nodeSelector") else { continue };
        match selector.get(key).and_then(Value::as_str) {
            Some(given) if given != wanted => {
                return Err(format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; \
                     pod.spec.nodeSelector[{key}] = {given}"
                ));
            }
            _ => selector.insert(key.clone(), value.clone()),
        };
    }
    for toleration in list(scheduling, "tolerations") {
        if !list(spec, "tolerations").contains(toleration) {
            append(spec, "tolerations", toleration.clone());
        }
    }
    Ok(())
}

/// Refuses a Pod whose overhead is not that of its class.
pub(super) fn check(pod: &Value, class: Option<&Value>) -> Result<(), String> {
    let spec = &pod["spec"];
    match class.filter(|class| is_set(class, "overhead")) {
        Some(class) if !is_same(class, spec) => Err(MISMATCH.into()),
        None if !is_empty(spec, "overhead") => {
            Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".into())
        }
        _ => Ok(()),
    }
}

fn is_same(class: &Value, spec: &Value) -> bool {
    let of = |value: &Value, field| -> BTreeMap<String, Quantity> {
        amounts(value, field).map(|(name, amount)| (name.to_owned(), amount)).collect()
    };
    of(&class["overhead"], "podFixed") == of(spec, "overhead")
}
