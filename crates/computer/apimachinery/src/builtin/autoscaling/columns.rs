//! What `kubectl get` shows of an autoscaler, in either version.

use super::v1;
use crate::builtin::columns::{NONE, UNKNOWN, age, count, name, string};
use crate::builtin::value::{int, list, text};
use crate::definition::PrinterColumn;
use serde_json::Value;
use std::borrow::Cow;

/// Metrics shown; of the others, their number is.
const SHOWN: usize = 2;

pub(in crate::builtin) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Reference", "What is scaled.", |o, _| {
            let target = &o["spec"]["scaleTargetRef"];
            format!("{}/{}", text(target, "kind"), text(target, "name")).into()
        }),
        string("Targets", "Metrics as they are, and as they should be.", |o, _| metrics(&current(o)).into()),
        string("MinPods", "The least number of Pods.", |o, _| {
            int(&o["spec"], "minReplicas").map_or_else(|| "<unset>".to_owned(), |least| least.to_string()).into()
        }),
        string("MaxPods", "The greatest number of Pods.", |o, _| count(&o["spec"], "maxReplicas").to_string().into()),
        string("Replicas", "How many Pods there are.", |o, _| {
            count(&o["status"], "currentReplicas").to_string().into()
        }),
        age(),
    ]
}

/// An autoscaler in the version that tells its metrics.
fn current(autoscaler: &Value) -> Cow<'_, Value> {
    if text(autoscaler, "apiVersion") != v1::API_VERSION {
        return Cow::Borrowed(autoscaler);
    }
    let mut autoscaler = autoscaler.clone();
    v1::keep(&mut autoscaler);
    Cow::Owned(autoscaler)
}

fn metrics(autoscaler: &Value) -> String {
    let (wanted, found) = (list(&autoscaler["spec"], "metrics"), list(&autoscaler["status"], "currentMetrics"));
    if wanted.is_empty() {
        return NONE.into();
    }
    let shown = wanted.iter().enumerate().take(SHOWN).map(|(i, metric)| one(metric, found.get(i)));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match wanted.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} + {more} more..."),
    }
}

fn one(metric: &Value, found: Option<&Value>) -> String {
    let Some((_, kind)) = super::metrics::SOURCES.iter().find(|(type_, _)| *type_ == text(metric, "type")) else {
        return "<unknown type>".into();
    };
    let (source, target) = (&metric[kind], &metric[kind]["target"]);
    let current = found.map_or(&Value::Null, |found| &found[kind]["current"]);
    let amount = |of: &Value, field: &str, otherwise: &str| match &of[field] {
        Value::Null => otherwise.to_owned(),
        Value::String(amount) => amount.clone(),
        other => other.to_string(),
    };
    let pair = |field: &str| format!("{}/{}", amount(current, field, UNKNOWN), amount(target, field, "<auto>"));
    let averaged = !target["averageValue"].is_null();
    match *kind {
        "pods" => pair("averageValue"),
        "object" | "external" if averaged => format!("{} (avg)", pair("averageValue")),
        "object" | "external" => pair("value"),
        _ if averaged => format!("{}: {}", text(source, "name"), pair("averageValue")),
        _ => {
            let percent = |of: &Value, otherwise: &str| {
                int(of, "averageUtilization").map_or_else(|| otherwise.to_owned(), |share| format!("{share}%"))
            };
            format!("{}: {}/{}", text(source, "name"), percent(current, UNKNOWN), percent(target, "<auto>"))
        }
    }
}
