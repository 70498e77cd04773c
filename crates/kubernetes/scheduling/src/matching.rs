//! Matching of label selectors, node affinity and tolerations.

use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use std::collections::BTreeMap;

/// Labels of an object, which may have none.
pub(super) type Labels<'a> = Option<&'a BTreeMap<String, String>>;

/// The value of a label.
pub(super) fn label<'a>(labels: Labels<'a>, key: &str) -> Option<&'a str> {
    labels?.get(key).map(String::as_str)
}

/// Evaluates a selector operator. An unknown operator never matches.
fn satisfies(operator: &str, value: Option<&str>, expected: &[String]) -> bool {
    let is_expected = |value: &str| expected.iter().any(|expected| expected == value);
    let compare_numerically = || {
        let (actual, bound) = (value?.parse::<i64>().ok()?, expected.first()?.parse::<i64>().ok()?);
        Some(actual.cmp(&bound))
    };
    match operator {
        "In" => value.is_some_and(is_expected),
        "NotIn" => !value.is_some_and(is_expected),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => compare_numerically().is_some_and(std::cmp::Ordering::is_gt),
        "Lt" => compare_numerically().is_some_and(std::cmp::Ordering::is_lt),
        _ => false,
    }
}

/// Whether labels satisfy a selector: an empty one matches everything, an absent one nothing.
pub fn selects(selector: Option<&LabelSelector>, labels: Labels<'_>) -> bool {
    let Some(selector) = selector else { return false };
    let labels_match = selector.match_labels.iter().flatten().all(|(key, value)| label(labels, key) == Some(value));
    labels_match
        && selector.match_expressions.iter().flatten().all(|requirement| {
            let expected = requirement.values.as_deref().unwrap_or_default();
            requirement.operator != "Gt"
                && requirement.operator != "Lt"
                && satisfies(&requirement.operator, label(labels, &requirement.key), expected)
        })
}

/// Whether a node matches a term. An empty term matches no node.
pub(crate) fn satisfies_term(node: &Node, term: &NodeSelectorTerm) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    let holds = |requirement: &NodeSelectorRequirement, value: Option<&str>| {
        satisfies(&requirement.operator, value, requirement.values.as_deref().unwrap_or_default())
    };
    (!expressions.is_empty() || !fields.is_empty())
        && expressions.iter().all(|expected| holds(expected, label(node.metadata.labels.as_ref(), &expected.key)))
        && fields
            .iter()
            .all(|expected| expected.key == "metadata.name" && holds(expected, node.metadata.name.as_deref()))
}

/// Whether a node satisfies a Pod's node selector and the node affinity that it requires.
pub fn satisfies_node_affinity(node: &Node, spec: &PodSpec) -> bool {
    let labels = node.metadata.labels.as_ref();
    let selected = spec.node_selector.iter().flatten().all(|(key, value)| label(labels, key) == Some(value));
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    selected
        && required.is_none_or(|required| required.node_selector_terms.iter().any(|term| satisfies_term(node, term)))
}

/// Whether a toleration matches a taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or_default();
    let key = toleration.key.as_deref().unwrap_or_default();
    if (!effect.is_empty() && effect != taint.effect) || (!key.is_empty() && key != taint.key) {
        return false;
    }
    let expected = toleration.value.as_deref().unwrap_or_default();
    let value = taint.value.as_deref().unwrap_or_default();
    let compare_numerically = || Some(value.parse::<i64>().ok()?.cmp(&expected.parse::<i64>().ok()?));
    match toleration.operator.as_deref().unwrap_or_default() {
        "Exists" => true,
        "" | "Equal" => !key.is_empty() && expected == value,
        "Gt" => compare_numerically().is_some_and(std::cmp::Ordering::is_gt),
        "Lt" => compare_numerically().is_some_and(std::cmp::Ordering::is_lt),
        _ => false,
    }
}

/// The first untolerated taint that has one of `effects`.
pub(super) fn untolerated<'a>(taints: &'a [Taint], spec: &PodSpec, effects: &[&str]) -> Option<&'a Taint> {
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    taints
        .iter()
        .filter(|taint| effects.contains(&taint.effect.as_str()))
        .find(|taint| !tolerations.iter().any(|toleration| tolerates(toleration, taint)))
}
