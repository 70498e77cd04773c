//! Adds single imports to the real workspace, and checks it against the real `layers.toml`.

use crate::layers::check;
use serde_json::{Value, json};
use std::process::Command;
use std::sync::LazyLock;

const RULES: &str = include_str!("../../../../layers.toml");

static METADATA: LazyLock<Value> = LazyLock::new(|| {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version=1", "--no-deps", "--offline"]).current_dir(env!("CARGO_MANIFEST_DIR"));
    serde_json::from_slice(&cargo.output().unwrap().stdout).unwrap()
});

/// Returns the violations after `edit` has changed the package `name`.
fn violations(name: &str, edit: impl FnOnce(&mut Value)) -> Vec<String> {
    let mut metadata = METADATA.clone();
    edit(metadata["packages"].as_array_mut().unwrap().iter_mut().find(|package| package["name"] == name).unwrap());
    let crate_rules = RULES.split("\n[modules.").next().unwrap();
    let Err(error) = check(&metadata, crate_rules) else { return Vec::new() };
    let report = error.to_string();
    let (_, violations) = report.split_once('\n').expect(&report);
    violations.lines().map(|line| line.trim().to_owned()).collect()
}

fn with_import(name: &str, dependency: Value) -> Vec<String> {
    violations(name, |package| package["dependencies"].as_array_mut().unwrap().push(dependency))
}

#[test]
fn imports_of_the_own_group_lower_groups_and_interfaces_are_allowed() {
    let allowed = [("requester", "rental"), ("gateway", "oci"), ("cel", "store"), ("server", "node"), ("e2e", "idunn")];
    for (name, dependency) in allowed {
        assert_eq!(with_import(name, json!({"name": dependency})), [""; 0]);
    }
    assert_eq!(with_import("store", json!({"name": "test-support", "kind": "dev"})), [""; 0]);
}

#[test]
fn each_import_against_a_rule_is_named() {
    for (name, dependency, expected) in [
        ("node", "market", "nodes/node depends on market/market: a crate may import only its own group, lower"),
        ("acme", "store", "common/acme depends on storage/store: a crate may import only its own group, lower"),
        ("store", "cel", "storage/store depends on kubernetes/cel: an interface may import only interfaces"),
        ("bidder", "requester", "market/bidder depends on market/requester: only the highest group"),
        ("gateway", "apiserver", "service/gateway depends on kubernetes/apiserver: only the highest group"),
        ("idunn", "store", "idunn/idunn depends on storage/store: the products share only"),
        ("vault", "test-support", "secrets/vault depends on tooling/test-support: only tests"),
        ("server", "clap", "server must not depend on clap, but server imports it"),
        ("gateway", "clap", "server must not depend on clap, but gateway imports it"),
        ("deploy", "os-linux", "socialweb must not depend on os-linux, but deploy imports it"),
    ] {
        let found = with_import(name, json!({"name": dependency}));
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
    }
    assert_eq!(with_import("oci", json!({"name": "market", "kind": "dev"})).len(), 1, "tests follow the same order");
}

#[test]
fn unlisted_groups_and_missing_crates_are_rejected() {
    let moved = violations("socialweb-node", |package| package["manifest_path"] = "crates/new/node/Cargo.toml".into());
    assert_eq!(moved, ["socialweb-node is in the group new, which no product lists"]);
    let renamed = violations("infra", |package| package["name"] = "other".into());
    assert_eq!(renamed, ["infra is listed but does not exist"]);
}
