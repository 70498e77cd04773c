//! The lifecycle of a CRD and its custom resources, through kubectl. No node starts.

mod extended;

use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

/// Defines the example kind `Shirt`, with the short name `sh`. Its scale subresource sets `spec.size`.
const SHIRT_CRD: &str = include_str!("manifests/shirts.yaml");

fn shirt_manifest(name: &str) -> String {
    format!("{{apiVersion: example.com/v1, kind: Shirt, metadata: {{name: {name}}}, spec: {{size: 2}}}}")
}

/// kubectl validates the items of a List itself, with OpenAPI v2.
fn check_unknown_fields_in_lists(kubectl: &Kubectl) -> Result<()> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.widgets.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": "widgets.k8s.io", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    kubectl.apply(&crd.to_string())?;
    kubectl.wait(&["crd/widgets.widgets.k8s.io"], "--for=condition=Established")?;
    let items = [("widgets.k8s.io/v1", "Widget"), ("external-secrets.io/v1", "ExternalSecret")].map(
        |(api_version, kind)| json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}, "spec": {"size": 1}}),
    );
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())
}

/// OpenTofu reads the fields of a kind without a CRD from the JSON of OpenAPI v2.
fn check_default_kinds_are_typed(kubectl: &Kubectl) -> Result<()> {
    let document: Value = serde_json::from_str(&kubectl.output(&["get", "--raw", "/openapi/v2"])?)?;
    for (kind, field) in [
        ("io.external-secrets.v1.ExternalSecret", "target"),
        ("io.external-secrets.v1.SecretStore", "provider"),
        ("io.k8s.storage.snapshot.v1.VolumeSnapshot", "source"),
    ] {
        let spec = &document["definitions"][kind]["properties"]["spec"];
        ensure!(spec["properties"][field]["properties"].is_object(), "{kind} lacks the fields of {field}: {spec}");
    }
    Ok(())
}

fn check_kubectl_commands(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(&shirt_manifest("one"))?;
    let table = kubectl.output(&["get", "sh", "one"])?;
    ensure!(table.contains("NAME   COLOR") && table.contains("one    red"), "wrong printer columns: {table}");
    ensure!(kubectl.output(&["get", "all"])?.contains("shirt.example.com/one"), "missing from the category `all`");
    let explanation = kubectl.output(&["explain", "shirt.spec"])?;
    ensure!(
        explanation.contains("The size of the shirt.") && explanation.contains("-required-"),
        "`explain` does not show the schema: {explanation}"
    );
    kubectl
        .run_with(&["apply", "-f", "-"], shirt_manifest("two").replace("size: 2", "size: 0"))?
        .expect_error("spec.size in body should be greater than or equal to 1")?;
    kubectl
        .run_with(&["apply", "-f", "-"], shirt_manifest("two").replace("size: 2", "size: 1, cut: slim"))?
        .expect_error("unknown field \"spec.cut\"")?;
    kubectl.run_ok(&["scale", "shirt/one", "--replicas=3"])?;
    ensure!(kubectl.get("shirt/one")?["spec"]["size"] == 3, "the scale subresource did not set the size");
    let applied = kubectl.run_with(&["apply", "--server-side", "-f", "-"], shirt_manifest("three"))?;
    ensure!(applied.output.contains("serverside-applied"), "server-side apply failed: {applied:?}");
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
    let owner_references = json!([{"apiVersion": "example.com/v1", "kind": "Shirt", "name": "one", "uid": uid}]);
    let owned_config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "owned-config-map", "ownerReferences": owner_references},
    });
    kubectl.apply(&owned_config_map.to_string())?;
    let owned_shirt = json!({
        "apiVersion": "example.com/v1", "kind": "Shirt", "spec": {"size": 1},
        "metadata": {"name": "owned-shirt", "ownerReferences": owner_references},
    });
    kubectl.apply(&owned_shirt.to_string())?;
    kubectl.run_ok(&["delete", "shirt", "one"])?;
    until("the deletion of the dependents", WAIT_TIMEOUT, || {
        Ok(!kubectl
            .names(&["shirts,configmaps"])?
            .iter()
            .any(|name| name.ends_with("/owned-config-map") || name.ends_with("/owned-shirt")))
    })
}

mod long {
    use super::*;

    #[test]
    fn custom_resources_behave_like_built_in_kinds() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("shirts", &[])?;
        kubectl.apply(SHIRT_CRD)?;
        kubectl.wait(&["crd/shirts.example.com"], "--for=condition=Established")?;
        check_kubectl_commands(&kubectl)?;
        check_garbage_collection(&kubectl)?;
        check_unknown_fields_in_lists(&kubectl)?;
        check_default_kinds_are_typed(&kubectl)?;

        // A namespace that contains a custom resource can be deleted.
        kubectl.run_ok(&["create", "namespace", "temporary"])?;
        kubectl.run_with(&["apply", "-n", "temporary", "-f", "-"], shirt_manifest("inside"))?.ok()?;
        kubectl.run_ok(&["delete", "namespace", "temporary"])?;

        // Deleting the CRD deletes its objects.
        kubectl.apply(&shirt_manifest("last"))?;
        kubectl.run_ok(&["delete", "crd", "shirts.example.com"])?;
        kubectl.run(&["get", "shirts"])?.expect_error("the server could not find the requested resource")?;
        kubectl.apply(SHIRT_CRD)?;
        ensure!(kubectl.names(&["shirts", "-A"])?.is_empty(), "objects survived the deletion of their CRD");
        env.run(&["cluster", "delete", "shirts"])?;
        env.teardown()
    }
}
