//! Invalid input gets the same errors as in Kubernetes, and leaves stored data unchanged. No node starts.

use anyhow::{Result, ensure};
use e2e::{Kubectl, TestEnv};
use serde_json::json;
use std::fs;

const CONFIG_MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {key: kept}}";

fn check_malformed_bodies(kubectl: &Kubectl) -> Result<()> {
    let post_raw =
        |body| kubectl.run_with(&["create", "--raw", "/api/v1/namespaces/default/configmaps", "-f", "-"], body);
    post_raw("{\"kind\": \"ConfigMap\", ")?.expect_error("(BadRequest)")?;
    post_raw("[]")?.expect_error("(BadRequest)")?;
    post_raw("{\"apiVersion\": \"v1\", \"kind\": \"Secret\", \"metadata\": {\"name\": \"x\"}}")?
        .expect_error("(BadRequest)")?;
    post_raw("{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"metadata\": {\"name\": 7}}")?
        .expect_error("(BadRequest)")?;
    kubectl.run_with(&["apply", "-f", "-"], "a: [")?.expect_error("error converting YAML to JSON")?;
    Ok(())
}

fn check_unknown_fields(kubectl: &Kubectl) -> Result<()> {
    let with_unknown_field = CONFIG_MAP.replace(", data:", ", nonsense: 1, data:").replace("settings", "unknown");
    kubectl.run_with(&["create", "-f", "-"], &with_unknown_field)?.expect_error("unknown field \"nonsense\"")?;
    kubectl.run(&["get", "configmap", "unknown"])?.expect_error("configmaps \"unknown\" not found")?;
    let result = kubectl.run_with(&["create", "--validate=warn", "-f", "-"], &with_unknown_field)?;
    ensure!(
        result.status.success() && result.errors.contains("Warning: unknown field \"nonsense\""),
        "expected a warning: {result:?}"
    );
    ensure!(kubectl.get("configmap/unknown")?.get("nonsense").is_none(), "the unknown field was stored");
    Ok(())
}

fn check_wrong_names_and_paths(kubectl: &Kubectl) -> Result<()> {
    let create = |object: &str| kubectl.run_with(&["create", "-f", "-"], object);
    create(&CONFIG_MAP.replace("ConfigMap", "ConfigMop"))?
        .expect_error("no matches for kind \"ConfigMop\" in version \"v1\"")?;
    create(&CONFIG_MAP.replace("name:", "namespace: nowhere, name:"))?
        .expect_error("namespaces \"nowhere\" not found")?;
    create(&CONFIG_MAP.replace("settings", "Not_A_Name"))?
        .expect_error("a lowercase RFC 1123 subdomain must consist of")?;
    create(CONFIG_MAP)?.expect_error("configmaps \"settings\" already exists")?;
    let wrong_namespace =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "kube-system"}});
    kubectl
        .run_with(
            &["create", "--raw", "/api/v1/namespaces/default/configmaps", "-f", "-"],
            wrong_namespace.to_string(),
        )?
        .expect_error("the namespace of the provided object does not match the namespace sent on the request")?;
    kubectl.run(&["get", "pods", "missing"])?.expect_error("pods \"missing\" not found")?;
    kubectl
        .run(&["get", "--raw", "/apis/nothing"])?
        .expect_error("the server could not find the requested resource")?;
    Ok(())
}

/// A ConfigMap may contain 1 MiB, and a request body 3 MiB.
fn check_size_limits(kubectl: &Kubectl, directory: &std::path::Path) -> Result<()> {
    fs::write(directory.join("large"), "x".repeat(1_100_000))?;
    kubectl
        .run(&["create", "configmap", "large", "--from-file=large"])?
        .expect_error("Too long: may not be more than 1048576 bytes")?;
    fs::write(directory.join("huge"), "x".repeat(4_000_000))?;
    kubectl.run(&["create", "configmap", "huge", "--from-file=huge"])?.expect_error("limit is 3145728")?;
    Ok(())
}

fn check_stale_writes(kubectl: &Kubectl) -> Result<()> {
    kubectl.run_ok(&["create", "configmap", "stale", "--from-literal=key=first"])?;
    let stale_copy = kubectl.get("configmap/stale")?;
    kubectl.run_ok(&["patch", "configmap", "stale", "--type=merge", "-p", r#"{"data":{"key":"second"}}"#])?;
    kubectl
        .run_with(&["replace", "-f", "-"], stale_copy.to_string())?
        .expect_error("the object has been modified; please apply your changes to the latest version and try again")?;
    ensure!(kubectl.get("configmap/stale")?["data"]["key"] == "second", "the newer write was lost");
    kubectl
        .run(&["patch", "configmap", "stale", "--type=json", "-p", r#"[{"op":"remove","path":"/data/none"}]"#])?
        .expect_error("remove operation does not apply")?;
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn invalid_input_is_rejected_with_upstream_messages() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("input", &[])?;
        kubectl.apply(CONFIG_MAP)?;
        check_malformed_bodies(&kubectl)?;
        check_unknown_fields(&kubectl)?;
        check_wrong_names_and_paths(&kubectl)?;
        check_size_limits(&kubectl, env.directory())?;
        check_stale_writes(&kubectl)?;

        let stored = kubectl.get("configmap/settings")?;
        ensure!(stored["data"] == json!({"key": "kept"}), "the stored data changed: {stored}");
        env.run(&["cluster", "delete", "input"])?;
        let error = env.run(&["cluster", "get", "input"]).expect_err("the cluster is deleted");
        ensure!(error.to_string().contains("there is no cluster"), "unexpected error: {error}");
        env.teardown()
    }
}
