//! Applies a RuntimeClass's overhead and scheduling constraints to Pods. Source: upstream's plugin `RuntimeClass`.

use super::append;
use crate::builtin::common::quantities::amounts;
use crate::builtin::common::value::{entries, existing, is_empty, is_set, list, object, set, text};
use crate::quantity::Quantity;
use serde_json::Value;
use std::collections::BTreeMap;

const MISMATCH: &str = "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";

/// Copies the class's overhead, node selector and tolerations to a new Pod.
pub(super) fn mutate(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let name = text(&pod["spec"], "runtimeClassName").to_owned();
    if name.is_empty() {
        return Ok(());
    }
    let class = class.ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))?;
    let Some(spec) = existing(pod, "spec") else {
        return Ok(());
    };
    if is_set(class, "overhead") {
        if is_set(spec, "overhead") && !overhead_matches(class, spec) {
            return Err(MISMATCH.into());
        }
        if !is_empty(&class["overhead"], "podFixed") {
            set(spec, "overhead", class["overhead"]["podFixed"].clone());
        }
    }
    let scheduling = &class["scheduling"];
    for (key, value) in entries(scheduling, "nodeSelector") {
        let expected = value.as_str().unwrap_or_default();
        let Some(selector) = object(spec, "nodeSelector") else { continue };
        match selector.get(key).and_then(Value::as_str) {
            Some(given) if given != expected => {
                return Err(format!(
                    "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {expected}; \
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

/// Rejects a Pod whose overhead differs from that of its class.
pub(super) fn check(pod: &Value, class: Option<&Value>) -> Result<(), String> {
    let spec = &pod["spec"];
    match class.filter(|class| is_set(class, "overhead")) {
        Some(class) if !overhead_matches(class, spec) => Err(MISMATCH.into()),
        None if !is_empty(spec, "overhead") => {
            Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead".into())
        }
        _ => Ok(()),
    }
}

fn overhead_matches(class: &Value, spec: &Value) -> bool {
    let parse = |value: &Value, field| -> BTreeMap<String, Quantity> {
        amounts(value, field).map(|(name, amount)| (name.to_owned(), amount)).collect()
    };
    parse(&class["overhead"], "podFixed") == parse(spec, "overhead")
}
