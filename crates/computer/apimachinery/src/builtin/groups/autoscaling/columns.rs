//! Table columns for both versions of HorizontalPodAutoscaler.

use super::v1;
use crate::builtin::common::columns::{NONE, UNKNOWN, age, count, name, string};
use crate::builtin::common::value::{int, list, text};
use crate::definition::PrinterColumn;
use serde_json::Value;
use std::borrow::Cow;

/// Further metrics are summarized as a count.
const MAX_METRICS_SHOWN: usize = 2;

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Reference", "The scale target.", |o, _| {
            let target = &o["spec"]["scaleTargetRef"];
            format!("{}/{}", text(target, "kind"), text(target, "name")).into()
        }),
        string("Targets", "Current and target metric values.", |o, _| metrics(&as_v2(o)).into()),
        string("MinPods", "Minimum number of replicas.", |o, _| {
            int(&o["spec"], "minReplicas").map_or_else(|| "<unset>".to_owned(), |min| min.to_string()).into()
        }),
        string("MaxPods", "Maximum number of replicas.", |o, _| count(&o["spec"], "maxReplicas").to_string().into()),
        string("Replicas", "Current number of replicas.", |o, _| {
            count(&o["status"], "currentReplicas").to_string().into()
        }),
        age(),
    ]
}

/// Converts to `v2`, which lists all metrics.
fn as_v2(autoscaler: &Value) -> Cow<'_, Value> {
    if text(autoscaler, "apiVersion") != v1::API_VERSION {
        return Cow::Borrowed(autoscaler);
    }
    let mut autoscaler = autoscaler.clone();
    v1::to_v2(&mut autoscaler);
    Cow::Owned(autoscaler)
}

fn metrics(autoscaler: &Value) -> String {
    let (specs, observed) = (list(&autoscaler["spec"], "metrics"), list(&autoscaler["status"], "currentMetrics"));
    if specs.is_empty() {
        return NONE.into();
    }
    let shown =
        specs.iter().enumerate().take(MAX_METRICS_SHOWN).map(|(i, metric)| format_metric(metric, observed.get(i)));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match specs.len().saturating_sub(MAX_METRICS_SHOWN) {
        0 => shown,
        extra => format!("{shown} + {extra} more..."),
    }
}

fn format_metric(metric: &Value, observed: Option<&Value>) -> String {
    let Some((_, kind)) = super::metrics::SOURCES.iter().find(|(type_, _)| *type_ == text(metric, "type")) else {
        return "<unknown type>".into();
    };
    let (source, target) = (&metric[kind], &metric[kind]["target"]);
    let current = observed.map_or(&Value::Null, |observed| &observed[kind]["current"]);
    let amount = |values: &Value, field: &str, fallback: &str| match &values[field] {
        Value::Null => fallback.to_owned(),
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
            let percent = |values: &Value, fallback: &str| {
                int(values, "averageUtilization")
                    .map_or_else(|| fallback.to_owned(), |utilization| format!("{utilization}%"))
            };
            format!("{}: {}/{}", text(source, "name"), percent(current, UNKNOWN), percent(target, "<auto>"))
        }
    }
}
