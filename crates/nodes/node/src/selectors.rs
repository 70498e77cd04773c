//! Evaluates label selectors and node affinity. The agent does not link the API server's implementation, to stay small.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use std::collections::BTreeMap;

pub(crate) type Labels = BTreeMap<String, String>;

/// Whether `labels` satisfy a selector. An empty selector matches everything.
pub(crate) fn selects(selector: &LabelSelector, labels: &Labels) -> bool {
    contains_all(labels, selector.match_labels.as_ref())
        && selector.match_expressions.iter().flatten().all(|expression| {
            satisfies(labels.get(&expression.key), &expression.operator, expression.values.as_deref())
        })
}

/// Whether a node satisfies a Pod's `nodeSelector` and required node affinity.
pub(crate) fn allows_node(spec: &PodSpec, node_name: &str, labels: &Labels) -> bool {
    let fields = Labels::from([("metadata.name".to_owned(), node_name.to_owned())]);
    let all_hold = |requirements: &[NodeSelectorRequirement], values: &Labels| {
        requirements
            .iter()
            .all(|required| satisfies(values.get(&required.key), &required.operator, required.values.as_deref()))
    };
    let matches_term = |term: &NodeSelectorTerm| {
        let on_labels = term.match_expressions.as_deref().unwrap_or_default();
        let on_fields = term.match_fields.as_deref().unwrap_or_default();
        !(on_labels.is_empty() && on_fields.is_empty()) && all_hold(on_labels, labels) && all_hold(on_fields, &fields)
    };
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    contains_all(labels, spec.node_selector.as_ref())
        && required.is_none_or(|required| required.node_selector_terms.iter().any(matches_term))
}

fn contains_all(labels: &Labels, required: Option<&Labels>) -> bool {
    required.into_iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
}

fn satisfies(value: Option<&String>, operator: &str, operands: Option<&[String]>) -> bool {
    let operands = operands.unwrap_or_default();
    let numbers = || Some((value?.parse::<i64>().ok()?, operands.first()?.parse::<i64>().ok()?));
    match operator {
        "In" => value.is_some_and(|value| operands.contains(value)),
        "NotIn" => value.is_none_or(|value| !operands.contains(value)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers().is_some_and(|(value, bound)| value > bound),
        "Lt" => numbers().is_some_and(|(value, bound)| value < bound),
        _ => false,
    }
}
