//! Table columns for both versions of HorizontalPodAutoscaler.

use super::v1;
use crate::builtin::common::columns::{NONE, UNKNOWN, age_column, count_cell, name_column, string_column};
use crate::builtin::common::value::{int_field, list_field, str_field};
use crate::definition::PrinterColumn;
use serde_json::Value;
use std::borrow::Cow;

/// Maximum number of metrics in the Targets column. The rest are summarized as a count.
const MAX_METRICS_SHOWN: usize = 2;

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Reference", "The scale target.", |object, _| {
            let target = &object["spec"]["scaleTargetRef"];
            format!("{}/{}", str_field(target, "kind"), str_field(target, "name")).into()
        }),
        string_column("Targets", "Current and target metric values.", |object, _| {
            format_metrics(&as_v2(object)).into()
        }),
        string_column("MinPods", "Minimum number of replicas.", |object, _| {
            int_field(&object["spec"], "minReplicas").map_or_else(|| "<unset>".to_owned(), |min| min.to_string()).into()
        }),
        string_column("MaxPods", "Maximum number of replicas.", |object, _| {
            count_cell(&object["spec"], "maxReplicas").to_string().into()
        }),
        string_column("Replicas", "Current number of replicas.", |object, _| {
            count_cell(&object["status"], "currentReplicas").to_string().into()
        }),
        age_column(),
    ]
}

/// Converts to `v2`, which lists all metrics.
fn as_v2(autoscaler: &Value) -> Cow<'_, Value> {
    if str_field(autoscaler, "apiVersion") != v1::API_VERSION {
        return Cow::Borrowed(autoscaler);
    }
    let mut autoscaler = autoscaler.clone();
    v1::to_v2(&mut autoscaler);
    Cow::Owned(autoscaler)
}

fn format_metrics(autoscaler: &Value) -> String {
    let (specs, observed) =
        (list_field(&autoscaler["spec"], "metrics"), list_field(&autoscaler["status"], "currentMetrics"));
    if specs.is_empty() {
        return NONE.into();
    }
    let shown =
        specs.iter().enumerate().take(MAX_METRICS_SHOWN).map(|(i, metric)| format_metric(metric, observed.get(i)));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match specs.len().saturating_sub(MAX_METRICS_SHOWN) {
        0 => shown,
        hidden_count => format!("{shown} + {hidden_count} more..."),
    }
}

fn format_metric(metric: &Value, observed: Option<&Value>) -> String {
    let Some((_, source_field)) = super::metrics::SOURCES.iter().find(|(type_, _)| *type_ == str_field(metric, "type"))
    else {
        return "<unknown type>".into();
    };
    let (source, target) = (&metric[source_field], &metric[source_field]["target"]);
    let current = observed.map_or(&Value::Null, |observed| &observed[source_field]["current"]);
    let amount = |values: &Value, field: &str, fallback: &str| match &values[field] {
        Value::Null => fallback.to_owned(),
        Value::String(amount) => amount.clone(),
        other => other.to_string(),
    };
    let current_and_target =
        |field: &str| format!("{}/{}", amount(current, field, UNKNOWN), amount(target, field, "<auto>"));
    let is_average_value = !target["averageValue"].is_null();
    match *source_field {
        "pods" => current_and_target("averageValue"),
        "object" | "external" if is_average_value => format!("{} (avg)", current_and_target("averageValue")),
        "object" | "external" => current_and_target("value"),
        _ if is_average_value => format!("{}: {}", str_field(source, "name"), current_and_target("averageValue")),
        _ => {
            let format_utilization = |values: &Value, fallback: &str| {
                int_field(values, "averageUtilization")
                    .map_or_else(|| fallback.to_owned(), |utilization| format!("{utilization}%"))
            };
            format!(
                "{}: {}/{}",
                str_field(source, "name"),
                format_utilization(current, UNKNOWN),
                format_utilization(target, "<auto>")
            )
        }
    }
}
