//! Tests of ClusterRole aggregation.

use super::aggregate::LimitExceeded;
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
    for ((position, role), expected) in roles.iter().enumerate().zip([
        vec!["services", "nodes", "pods"],
        vec!["pods", "services"],
        vec![],
        vec![],
        vec![],
        vec![],
    ]) {
        if role.aggregation_rule.is_some() {
            let rules = Aggregator::new(&roles).rules_for(position).unwrap();
            let resources: Vec<&str> =
                rules.iter().flat_map(|rule| rule.resources.iter().flatten()).map(String::as_str).collect();
            assert_eq!(resources, expected, "{:?}", role.metadata.name);
        }
    }
}

#[test]
fn an_aggregate_has_a_limit_on_its_distinct_rules() {
    let resources: Vec<String> = (0..10_001).map(|number| number.to_string()).collect();
    let resources: Vec<&str> = resources.iter().map(String::as_str).collect();
    let part = role("part", "all", None, &resources[1..]);
    let mut roles = vec![role("all", "", Some("all"), &[]), part.clone(), part];
    assert_eq!(Aggregator::new(&roles).rules_for(0).map(|rules| rules.len()), Ok(10_000));
    roles.push(role("one-more", "all", None, &resources[..1]));
    assert_eq!(Aggregator::new(&roles).rules_for(0), Err(LimitExceeded::Rules));
}

#[test]
fn selectors_times_roles_is_limited() {
    let mut roles = vec![role("all", "", Some("none"), &[]); 3000];
    let selectors = roles[0].aggregation_rule.as_mut().unwrap().cluster_role_selectors.as_mut().unwrap();
    selectors.resize(3000, selectors[0].clone());
    assert_eq!(Aggregator::new(&roles).rules_for(0), Err(LimitExceeded::Steps));
}
