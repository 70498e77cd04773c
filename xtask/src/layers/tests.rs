//! Tests the rules for dependencies between crates.

use super::{Rules, find_crate_violations};
use std::collections::BTreeMap;

/// Returns the violations in a workspace of five crates. Each edge is a crate and its dependencies.
fn check(edges: &[(&str, &[&str])]) -> Vec<String> {
    let rules: Rules = toml::from_str(
        r#"
        [layers]
        L0 = ["low", "lower"]
        L2 = ["left", "right"]
        tooling = ["tool"]
        [same-layer]
        low = ["lower"]
        "#,
    )
    .unwrap();
    let mut graph: BTreeMap<String, Vec<String>> =
        ["low", "lower", "left", "right", "tool"].into_iter().map(|name| (name.to_owned(), Vec::new())).collect();
    for (name, dependencies) in edges {
        graph.insert((*name).to_owned(), dependencies.iter().map(|dependency| (*dependency).to_owned()).collect());
    }
    find_crate_violations(&graph, &rules)
}

#[test]
fn dependencies_on_lower_layers_listed_peers_and_tooling_are_allowed() {
    assert!(check(&[("left", &["low", "tool"]), ("low", &["lower"]), ("tool", &["left"])]).is_empty());
}

#[test]
fn same_layer_dependencies_upward_dependencies_and_unlisted_crates_are_rejected() {
    assert_eq!(check(&[("left", &["right"])]), ["left (L2) depends on right (L2)"]);
    assert_eq!(check(&[("low", &["left"])]), ["low (L0) depends on left (L2)"]);
    assert_eq!(check(&[("lower", &["low"])]), ["lower (L0) depends on low (L0)"]);
    assert_eq!(check(&[("new", &[])]), ["new has no layer"]);
}
