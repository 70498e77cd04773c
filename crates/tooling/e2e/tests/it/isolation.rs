//! Two clusters with identically named objects cannot see or reach each other.

use crate::{WEB, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, TestEnv};
use std::fs;

/// Creates a cluster with a web server that serves the cluster's name.
fn cluster(env: &TestEnv, name: &str) -> Result<Kubectl> {
    let kubectl = env.cluster(name, &["--hold", "3"])?;
    kubectl.apply(&manifest(name))?;
    Ok(kubectl)
}

fn manifest(name: &str) -> String {
    WEB.replace("a page from a ConfigMap", &format!("a page of {name}"))
}

/// The address of the cluster's API in a kubeconfig.
fn server(kubectl: &Kubectl) -> Result<String> {
    let kubeconfig = fs::read_to_string(kubectl.kubeconfig())?;
    let server = kubeconfig.lines().find_map(|line| line.trim().strip_prefix("server:"));
    Ok(server.context("the kubeconfig names no server")?.trim().trim_matches('"').to_owned())
}

#[test]
fn clusters_with_the_same_names_share_nothing() -> Result<()> {
    let env = test_env()?;
    let (alpha, beta) = (cluster(&env, "alpha")?, cluster(&env, "beta")?);
    for kubectl in [&alpha, &beta] {
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    }
    ensure!(env.machines()?.len() == 2, "expected one VM per cluster");
    check_object_isolation(&alpha, &beta)?;
    check_certificate_isolation(&alpha, &beta)?;
    check_network_isolation(&alpha, &beta)?;
    check_token_isolation(&alpha, &beta)?;

    for (name, kubectl) in [("alpha", &alpha), ("beta", &beta)] {
        kubectl.run_with(&["delete", "-f", "-"], manifest(name))?.ok()?;
        if name == "alpha" {
            beta.wait(&["deployment/web"], "--for=condition=Available")?;
        }
    }
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", "alpha"])?;
    ensure!(beta.names(&["configmaps", "kube-root-ca.crt"])?.len() == 1, "deleting alpha affected beta");
    env.run(&["cluster", "delete", "beta"])?;
    env.teardown()
}

fn check_object_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    for kind in ["pods", "nodes", "replicasets", "services", "endpointslices", "secrets", "events"] {
        let uids = |kubectl: &Kubectl| -> Result<Vec<String>> {
            let found = kubectl.list(&[kind, "-A"])?;
            Ok(found.iter().map(|object| object["metadata"]["uid"].to_string()).collect())
        };
        let (ours, theirs) = (uids(alpha)?, uids(beta)?);
        // Objects without a UID cannot be compared.
        let stored = |uids: Vec<String>| uids.into_iter().filter(|uid| uid != "null").collect::<Vec<_>>();
        let (ours, theirs) = (stored(ours), stored(theirs));
        let shared: Vec<_> = ours.iter().filter(|uid| theirs.contains(uid)).collect();
        ensure!(kind == "services" || shared.is_empty(), "{kind} in both: {shared:?}");
    }
    alpha.run_ok(&["create", "configmap", "only-here"])?;
    beta.run(&["get", "configmap", "only-here"])?.expect_error("configmaps \"only-here\" not found")?;
    Ok(())
}

fn check_certificate_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    for (ours, theirs) in [(alpha, beta), (beta, alpha)] {
        let other_server = format!("--server={}", server(theirs)?);
        for command in [["get", "pods"], ["get", "nodes"], ["delete", "deployment/web"]] {
            let result = ours.run(&[&command[..], &[&other_server, "--insecure-skip-tls-verify"]].concat())?;
            result.expect_error("Unauthorized").or_else(|_| {
                ours.run(&[&command[..], &[&other_server, "--insecure-skip-tls-verify"]].concat())?
                    .expect_error("must be logged in")
            })?;
        }
    }
    Ok(())
}

fn check_network_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    for (name, kubectl, other) in [("alpha", alpha, "beta"), ("beta", beta, "alpha")] {
        let page = kubectl.output(&["exec", "deployment/web", "--", "wget", "-qO-", "http://web"])?;
        ensure!(page == format!("a page of {name}\n"), "the name resolved to the wrong Service: {page}");
        // The Pod CIDRs overlap, so a local Pod may respond at this address. The other cluster's Pod must not.
        let pods = if name == "alpha" { beta } else { alpha }.list(&["pods", "-l", "app=web"])?;
        let address = pods[0]["status"]["podIP"].as_str().context("the Pod has no address")?.to_owned();
        let url = format!("http://{address}:8080");
        let result = kubectl.run(&["exec", "deployment/web", "--", "timeout", "2", "wget", "-qO-", &url])?;
        ensure!(!result.output.contains(&format!("a page of {other}")), "{other}'s Pod answered {name}: {result:?}");
    }
    Ok(())
}

/// Requested and mounted ServiceAccount tokens are valid only in their own cluster.
fn check_token_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    let list_pods = |server: &str, token: &str| {
        alpha.run(&[
            "--kubeconfig=/dev/null",
            &format!("--server={server}"),
            &format!("--token={}", token.trim()),
            "--insecure-skip-tls-verify",
            "get",
            "pods",
        ])
    };
    alpha.run_ok(&["create", "rolebinding", "viewer", "--clusterrole=view", "--serviceaccount=default:default"])?;
    let token = alpha.output(&["create", "token", "default"])?;
    list_pods(&server(alpha)?, &token)?.ok()?;
    list_pods(&server(beta)?, &token)?.expect_error("must be logged in")?;
    let mounted = "/var/run/secrets/kubernetes.io/serviceaccount/token";
    let token = alpha.output(&["exec", "deployment/web", "--", "cat", mounted])?;
    list_pods(&server(alpha)?, &token)?.ok()?;
    list_pods(&server(beta)?, &token)?.expect_error("must be logged in")?;
    Ok(())
}
