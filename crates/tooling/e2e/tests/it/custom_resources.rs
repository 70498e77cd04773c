//! The lifecycle of a CRD and its custom resources, through kubectl. No node starts.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::json;

const SHIRTS: &str = include_str!("manifests/shirts.yaml");

#[test]
fn custom_resources_behave_like_built_in_kinds() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("shirts", &[])?;
    kubectl.apply(SHIRTS)?;
    kubectl.wait(&["crd/shirts.example.com"], "--for=condition=Established")?;
    check_kubectl_commands(&kubectl)?;
    check_garbage_collection(&kubectl)?;

    kubectl.run_ok(&["create", "namespace", "wardrobe"])?;
    kubectl.run_with(&["apply", "-n", "wardrobe", "-f", "-"], shirt("inside"))?.ok()?;
    kubectl.run_ok(&["delete", "namespace", "wardrobe", "--timeout=60s"])?;

    kubectl.apply(&shirt("last"))?;
    kubectl.run_ok(&["delete", "crd", "shirts.example.com", "--timeout=60s"])?;
    kubectl.run(&["get", "shirts"])?.expect_error("the server could not find the requested resource")?;
    kubectl.apply(SHIRTS)?;
    ensure!(kubectl.names(&["shirts", "-A"])?.is_empty(), "objects survived the deletion of their CRD");
    env.run(&["cluster", "delete", "shirts"])?;
    env.teardown()
}

fn shirt(name: &str) -> String {
    format!("{{apiVersion: example.com/v1, kind: Shirt, metadata: {{name: {name}}}, spec: {{size: 2}}}}")
}

fn check_kubectl_commands(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(&shirt("one"))?;
    let shown = kubectl.output(&["get", "sh", "one"])?;
    ensure!(shown.contains("NAME   COLOR") && shown.contains("one    red"), "columns: {shown}");
    ensure!(kubectl.output(&["get", "all"])?.contains("shirt.example.com/one"), "missing from the category `all`");
    let explained = kubectl.output(&["explain", "shirt.spec"])?;
    ensure!(explained.contains("The size of the shirt.") && explained.contains("-required-"), "{explained}");
    kubectl
        .run_with(&["apply", "-f", "-"], shirt("two").replace("size: 2", "size: 0"))?
        .expect_error("spec.size in body should be greater than or equal to 1")?;
    kubectl
        .run_with(&["apply", "-f", "-"], shirt("two").replace("size: 2", "size: 1, cut: slim"))?
        .expect_error("unknown field \"spec.cut\"")?;
    kubectl.run_ok(&["scale", "shirt/one", "--replicas=3"])?;
    ensure!(kubectl.get("shirt/one")?["spec"]["size"] == 3, "the scale subresource did not set the size");
    let applied = kubectl.run_with(&["apply", "--server-side", "-f", "-"], shirt("three"))?;
    ensure!(applied.output.contains("serverside-applied"), "{applied:?}");
    kubectl.run_ok(&["label", "shirt", "one", "worn=yes"])?;
    ensure!(
        kubectl.names(&["shirts", "-l", "worn=yes"])? == ["shirt.example.com/one"],
        "the label selector did not match"
    );
    kubectl.run_ok(&["delete", "shirt", "three"])
}

/// The garbage collector handles custom resources as both owners and dependents.
fn check_garbage_collection(kubectl: &Kubectl) -> Result<()> {
    let owner = kubectl.get("shirt/one")?;
    let uid = owner["metadata"]["uid"].as_str().context("the owner has no UID")?;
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
    kubectl.run_ok(&["delete", "shirt", "one"])?;
    until("the deletion of the dependents", WAIT_TIMEOUT, || {
        Ok(!kubectl
            .names(&["shirts,configmaps"])?
            .iter()
            .any(|name| name.ends_with("/pocket") || name.ends_with("/button")))
    })
}
