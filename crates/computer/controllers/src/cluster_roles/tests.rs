//! Tests of ClusterRole aggregation.

use super::*;
use serde_json::Value;

/// A role with the label `part-of: part_of` that may get `resources`. If `aggregates` is set, the role aggregates all
/// roles whose `part-of` label has that value.
fn role(name: &str, part_of: &str, aggregates: Option<&str>, resources: &[&str]) -> ClusterRole {
    let rules: Vec<Value> = resources
        .iter()
        .map(|resource| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]}))
        .collect();
    let aggregates = aggregates.map(|label| json!({"clusterRoleSelectors": [{"matchLabels": {"part-of": label}}]}));
    let labels = json!({"part-of": part_of});
    test_support::from_value(json!({
        "metadata": {"name": name, "labels": labels}, "aggregationRule": aggregates, "rules": rules,
    }))
    .unwrap()
}

#[test]
fn rules_are_aggregated_transitively() {
    let roles = [
        role("all", "", Some("all"), &["stale"]),
        role("some", "all", Some("some"), &["stale", "pods"]),
        role("one", "some", None, &["pods", "services"]),
        role("two", "all", None, &["services", "nodes"]),
        // These two roles form a cycle.
        role("this", "that", Some("this"), &["stale"]),
        role("that", "this", Some("that"), &["stale"]),
        role("other", "other", None, &["secrets"]),
    ];
    for (role, expected) in
        roles.iter().zip([vec!["services", "nodes", "pods"], vec!["pods", "services"], vec![], vec![], vec![], vec![]])
    {
        if role.aggregation_rule.is_some() {
            let rules = aggregated_rules(role, &roles);
            let resources: Vec<&str> =
                rules.iter().flat_map(|rule| rule.resources.iter().flatten()).map(String::as_str).collect();
            assert_eq!(resources, expected, "{:?}", role.metadata.name);
        }
    }
}
