//! Matches nodes against a Pod's node selector and required node affinity.

use super::{Operator, Requirement};
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, PodSpec};
use std::collections::BTreeMap;

/// Whether a Pod's node selector and required node affinity allow a node of that name with these labels.
pub fn allows_node(pod: &PodSpec, node_name: &str, labels: &BTreeMap<String, String>) -> bool {
    let affinity = pod.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    pod.node_selector.iter().flatten().all(|(key, value)| labels.get(key) == Some(value))
        && required.is_none_or(|selector| matches_selector(selector, node_name, labels))
}

fn matches_selector(selector: &NodeSelector, node_name: &str, labels: &BTreeMap<String, String>) -> bool {
    let fields = BTreeMap::from([("metadata.name".to_owned(), node_name.to_owned())]);
    selector.node_selector_terms.iter().any(|term| {
        let expressions = term.match_expressions.as_deref().unwrap_or_default();
        let field_requirements = term.match_fields.as_deref().unwrap_or_default();
        (!expressions.is_empty() || !field_requirements.is_empty())
            && expressions.iter().all(|requirement| matches_requirement(requirement, labels))
            && field_requirements.iter().all(|requirement| matches_requirement(requirement, &fields))
    })
}

fn matches_requirement(requirement: &NodeSelectorRequirement, values: &BTreeMap<String, String>) -> bool {
    let operator = match requirement.operator.as_str() {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        "Gt" => Operator::GreaterThan,
        "Lt" => Operator::LessThan,
        _ => return false,
    };
    let required_values = requirement.values.clone().unwrap_or_default();
    Requirement { key: requirement.key.clone(), operator, values: required_values }.matches(values)
}
