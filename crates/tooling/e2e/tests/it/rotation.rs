//! `admin pki rotate` and `admin pki retire` on a running server.

use crate::{FAST_SCALE_DOWN, WEB, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::time::Duration;

const CLUSTER: &str = "rotated";
const KEYS: [&[&str]; 3] = [&["token-key"], &["serving-ca"], &["client-ca", "--cluster", CLUSTER]];
const MOUNTED: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

fn pki(env: &TestEnv, action: &str, key: &[&str]) -> Result<String> {
    env.run(&[&["admin", "pki", action], key].concat())
}

fn expect_refusal(env: &TestEnv, action: &str, key: &[&str], expected: &str) -> Result<()> {
    let error = pki(env, action, key).err().with_context(|| format!("`pki {action}` of {key:?} succeeded"))?;
    ensure!(format!("{error:#}").contains(expected), "expected {expected:?}, got: {error:#}");
    Ok(())
}

/// Copies a kubeconfig, so that it survives the issuing of the next one.
fn save(env: &TestEnv, kubectl: &Kubectl, name: &str) -> Result<Kubectl> {
    let file = env.directory().join(name);
    std::fs::copy(kubectl.kubeconfig(), &file)?;
    Ok(kubectl.with_kubeconfig(file))
}

/// Reads a file of the web Pod's ServiceAccount volume, as soon as its node is connected.
fn read_in_pod(kubectl: &Kubectl, file: &str) -> Result<String> {
    let mut result = Ok(String::new());
    let waited = until("a command in the Pod", WAIT_TIMEOUT, || {
        result = kubectl.output(&["exec", "deployment/web", "--", "cat", &format!("{MOUNTED}/{file}")]);
        Ok(result.is_ok())
    });
    result.and_then(|text| waited.map(|()| text))
}

fn is_valid_token(kubectl: &Kubectl, token: &str) -> Result<bool> {
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.trim()}});
    let response =
        kubectl.run_with(&["create", "--validate=false", "-o", "json", "-f", "-"], review.to_string())?.ok()?;
    Ok(serde_json::from_str::<Value>(&response)?["status"]["authenticated"] == true)
}

/// Waits until `kube-root-ca.crt` has this number of certificates in every namespace.
fn wait_for_published_cas(kubectl: &Kubectl, count: usize) -> Result<()> {
    until("kube-root-ca.crt", WAIT_TIMEOUT, || {
        let config_maps = kubectl.list(&["configmaps", "-A", "--field-selector=metadata.name=kube-root-ca.crt"])?;
        let has_count = |object: &Value| object["data"]["ca.crt"].to_string().matches("BEGIN").count() == count;
        Ok(config_maps.len() == 5 && config_maps.iter().all(has_count))
    })
}

#[test]
fn the_operators_kubeconfig_follows_the_rotation_of_its_ca() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let (old, key) = (save(&env, &env.root_kubectl(), "old")?, ["client-ca", "--logical-cluster", "root"]);
    expect_refusal(&env, "rotate", &["client-ca"], "pass --cluster or --logical-cluster")?;
    expect_refusal(&env, "rotate", &["client-ca", "--cluster", "missing"], "there is no cluster")?;
    expect_refusal(&env, "rotate", &["token-key", "--cluster", "any"], "all clusters share this key")?;
    expect_refusal(&env, "retire", &key, "rotate the key first")?;

    ensure!(pki(&env, "rotate", &key)?.contains("A rotation began"), "the rotation is not reported");
    old.run_ok(&["get", "--raw", "/api"])?;
    ensure!(pki(&env, "retire", &key)?.contains("No rotation is in progress"), "the rotation is unfinished");
    old.run(&["get", "--raw", "/api"])?.expect_error("must be logged in")?;
    env.root_kubectl().run_ok(&["get", "clusters"])?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_workload_runs_through_the_rotation_of_all_keys() -> Result<()> {
        let env = test_env()?;
        let old = save(&env, &env.cluster(CLUSTER, FAST_SCALE_DOWN)?, "old")?;
        let records: Value =
            serde_json::from_str(&env.run(&["cluster", "list-kubeconfigs", CLUSTER, "-o", "json"])?)?;
        let old_serial = records[0]["serial"].as_str().context("the kubeconfig has no record")?;
        old.apply(WEB)?;
        // These two namespaces have a stored `kube-root-ca.crt`. The others serve the default one.
        old.run_ok(&["create", "namespace", "team"])?;
        old.run_ok(&["delete", "configmap", "kube-root-ca.crt", "--namespace=kube-public", "--wait=false"])?;
        old.wait(&["deployment/web"], "--for=condition=Available")?;
        let (pod_token, old_token) = (read_in_pod(&old, "token")?, old.output(&["create", "token", "default"])?);

        for key in KEYS {
            pki(&env, "rotate", key)?;
        }
        wait_for_published_cas(&old, 2)?;
        // The restart makes the node connect again with its old certificate and CA.
        env.crash();
        env.start()?;
        let new = env.kubectl(CLUSTER)?;
        for kubectl in [&old, &new] {
            ensure!(read_in_pod(kubectl, "token")? == pod_token, "the Pod was replaced");
        }
        ensure!(is_valid_token(&new, &pod_token)? && is_valid_token(&new, &old_token)?, "an old token was rejected");
        let [token_key, serving_ca, client_ca] = KEYS;
        expect_refusal(&env, "retire", token_key, "Pod default/web-")?;
        expect_refusal(&env, "retire", serving_ca, "delete the NodeClaim to replace the node")?;
        expect_refusal(&env, "retire", client_ca, "its node renews its certificate by")?;

        // Creation times have a resolution of one second, and the new node must be younger than the rotations.
        std::thread::sleep(Duration::from_secs(1));
        env.root_kubectl().run_ok(&["delete", "nodeclaims", "--all"])?;
        until("the replacement of the Pod", WAIT_TIMEOUT, || {
            let status: Value = serde_json::from_str(&pki(&env, "status", &["token-key", "--output=json"])?)?;
            Ok(status["dependentCount"] == 0)
        })?;
        ensure!(read_in_pod(&new, "ca.crt")?.matches("BEGIN").count() == 2, "the new Pod lacks a CA");
        expect_refusal(&env, "retire", client_ca, old_serial)?;
        env.run(&["cluster", "revoke-kubeconfig", CLUSTER, old_serial])?;
        for key in KEYS {
            pki(&env, "retire", key)?;
        }
        wait_for_published_cas(&new, 1)?;
        env.crash();
        env.start()?;
        ensure!(is_valid_token(&new, &read_in_pod(&new, "token")?)?, "the new Pod's token was rejected");
        ensure!(!is_valid_token(&new, &old_token)?, "a token of the retired key was accepted");
        old.run(&["get", "pods"])?.expect_error("certificate signed by unknown authority")?;

        env.run(&["cluster", "delete", CLUSTER])?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}
