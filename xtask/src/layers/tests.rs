//! Tests the rules for dependencies between crates.

use super::{Rules, problems};
use std::collections::BTreeMap;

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
    let mut all: BTreeMap<String, Vec<String>> =
        ["low", "lower", "left", "right", "tool"].into_iter().map(|name| (name.to_owned(), Vec::new())).collect();
    for (name, dependencies) in edges {
        all.insert((*name).to_owned(), dependencies.iter().map(|d| (*d).to_owned()).collect());
    }
    problems(&all, &rules)
}

#[test]
fn downward_edges_listed_edges_and_tools_are_allowed() {
    assert!(check(&[("left", &["low", "tool"]), ("low", &["lower"]), ("tool", &["left"])]).is_empty());
}

#[test]
fn sideways_edges_upward_edges_and_unlisted_crates_are_rejected() {
    assert_eq!(check(&[("left", &["right"])]), ["left (L2) depends on right (L2)"]);
    assert_eq!(check(&[("low", &["left"])]), ["low (L0) depends on left (L2)"]);
    assert_eq!(check(&[("lower", &["low"])]), ["lower (L0) depends on low (L0)"]);
    assert_eq!(check(&[("new", &[])]), ["new has no layer"]);
}
