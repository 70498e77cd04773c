//! A cluster's own kinds, with a stock kubectl: there at once, like every other kind, and gone with all that
//! depends on them. No node comes for it.

use crate::stage;
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, PATIENCE, until};
use serde_json::json;

const SHIRTS: &str = include_str!("manifests/shirts.yaml");

#[test]
fn a_cluster_brings_a_kind() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("shirts", &[])?;
    kubectl.apply(SHIRTS)?;
    kubectl.wait(&["crd/shirts.example.com"], "--for=condition=Established")?;
    used_like_every_other(&kubectl)?;
    owners_and_owned(&kubectl)?;

    kubectl.quiet(&["create", "namespace", "wardrobe"])?;
    kubectl.run_with(&["apply", "-n", "wardrobe", "-f", "-"], shirt("inside"))?.ok()?;
    kubectl.quiet(&["delete", "namespace", "wardrobe", "--timeout=60s"])?;

    kubectl.apply(&shirt("last"))?;
    kubectl.quiet(&["delete", "crd", "shirts.example.com", "--timeout=60s"])?;
    kubectl.run(&["get", "shirts"])?.refused("the server could not find the requested resource")?;
    kubectl.apply(SHIRTS)?;
    ensure!(kubectl.names(&["shirts", "-A"])?.is_empty(), "the kind is there again, its objects are not");
    stage.run(&["cluster", "delete", "shirts"])?;
    stage.strike()
}

fn shirt(name: &str) -> String {
    format!("{{apiVersion: example.com/v1, kind: Shirt, metadata: {{name: {name}}}, spec: {{size: 2}}}}")
}

fn used_like_every_other(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(&shirt("one"))?;
    let shown = kubectl.output(&["get", "sh", "one"])?;
    ensure!(shown.contains("NAME   COLOR") && shown.contains("one    red"), "columns: {shown}");
    ensure!(kubectl.output(&["get", "all"])?.contains("shirt.example.com/one"), "it is in its category");
    let explained = kubectl.output(&["explain", "shirt.spec"])?;
    ensure!(explained.contains("How large it is.") && explained.contains("-required-"), "{explained}");
    kubectl
        .run_with(&["apply", "-f", "-"], shirt("two").replace("size: 2", "size: 0"))?
        .refused("spec.size in body should be greater than or equal to 1")?;
    kubectl
        .run_with(&["apply", "-f", "-"], shirt("two").replace("size: 2", "size: 1, cut: slim"))?
        .refused("unknown field \"spec.cut\"")?;
    kubectl.quiet(&["scale", "shirt/one", "--replicas=3"])?;
    ensure!(kubectl.get("shirt/one")?["spec"]["size"] == 3, "it has a scale");
    let applied = kubectl.run_with(&["apply", "--server-side", "-f", "-"], shirt("three"))?;
    ensure!(applied.output.contains("serverside-applied"), "{applied:?}");
    kubectl.quiet(&["label", "shirt", "one", "worn=yes"])?;
    ensure!(kubectl.names(&["shirts", "-l", "worn=yes"])? == ["shirt.example.com/one"], "labels select it");
    kubectl.quiet(&["delete", "shirt", "three"])
}

/// A custom resource owns and is owned like any other object.
fn owners_and_owned(kubectl: &Kubectl) -> Result<()> {
    let owner = kubectl.get("shirt/one")?;
    let uid = owner["metadata"]["uid"].as_str().context("it has a uid")?;
    let reference = json!([{"apiVersion": "example.com/v1", "kind": "Shirt", "name": "one", "uid": uid}]);
    let pocket = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "pocket", "ownerReferences": reference},
    });
    kubectl.apply(&pocket.to_string())?;
    let button = json!({
        "apiVersion": "example.com/v1", "kind": "Shirt", "spec": {"size": 1},
        "metadata": {"name": "button", "ownerReferences": reference},
    });
    kubectl.apply(&button.to_string())?;
    kubectl.quiet(&["delete", "shirt", "one"])?;
    until("what it owned to go", PATIENCE, || {
        Ok(!kubectl
            .names(&["shirts,configmaps"])?
            .iter()
            .any(|name| name.ends_with("/pocket") || name.ends_with("/button")))
    })
}
