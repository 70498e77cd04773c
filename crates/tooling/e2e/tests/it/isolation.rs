//! Two clusters with identically named objects cannot see or reach each other.

use crate::{FAST_SCALE_DOWN, WEB, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, TestEnv};

/// Creates a cluster with a web server that serves the cluster's name.
fn create_web_cluster(env: &TestEnv, name: &str) -> Result<Kubectl> {
    let kubectl = env.cluster(name, FAST_SCALE_DOWN)?;
    kubectl.apply(&web_manifest(name))?;
    Ok(kubectl)
}

fn web_manifest(name: &str) -> String {
    WEB.replace("a page from a ConfigMap", &format!("a page of {name}"))
}

fn check_object_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    for kind in ["pods", "nodes", "replicasets", "services", "endpointslices", "secrets", "events"] {
        let uids = |kubectl: &Kubectl| -> Result<Vec<String>> {
            let objects = kubectl.list(&[kind, "-A"])?;
            Ok(objects.iter().map(|object| object["metadata"]["uid"].to_string()).collect())
        };
        let (alpha_uids, beta_uids) = (uids(alpha)?, uids(beta)?);
        // Objects without a UID cannot be compared.
        let without_nulls = |uids: Vec<String>| uids.into_iter().filter(|uid| uid != "null").collect::<Vec<_>>();
        let (alpha_uids, beta_uids) = (without_nulls(alpha_uids), without_nulls(beta_uids));
        let shared: Vec<_> = alpha_uids.iter().filter(|uid| beta_uids.contains(uid)).collect();
        ensure!(kind == "services" || shared.is_empty(), "both clusters list the same {kind}: {shared:?}");
    }
    alpha.run_ok(&["create", "configmap", "only-here"])?;
    beta.run(&["get", "configmap", "only-here"])?.expect_error("configmaps \"only-here\" not found")?;
    Ok(())
}

/// A cluster's client certificate is rejected by the other cluster. kubectl reports a 401 in one of two ways.
fn check_certificate_isolation(alpha: &Kubectl, beta: &Kubectl) -> Result<()> {
    for (own_cluster, other_cluster) in [(alpha, beta), (beta, alpha)] {
        let other_server_flag = format!("--server={}", other_cluster.cluster_url()?);
        for command in [["get", "pods"], ["get", "nodes"], ["delete", "deployment/web"]] {
            let result =
                own_cluster.run(&[&command[..], &[&other_server_flag, "--insecure-skip-tls-verify"]].concat())?;
            result.expect_error("Unauthorized").or_else(|_| {
                own_cluster
                    .run(&[&command[..], &[&other_server_flag, "--insecure-skip-tls-verify"]].concat())?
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
        let pod_ip = pods[0]["status"]["podIP"].as_str().context("the Pod has no address")?.to_owned();
        let url = format!("http://{pod_ip}:8080");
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
    list_pods(&alpha.cluster_url()?, &token)?.ok()?;
    list_pods(&beta.cluster_url()?, &token)?.expect_error("must be logged in")?;
    let token_path = "/var/run/secrets/kubernetes.io/serviceaccount/token";
    let token = alpha.output(&["exec", "deployment/web", "--", "cat", token_path])?;
    list_pods(&alpha.cluster_url()?, &token)?.ok()?;
    list_pods(&beta.cluster_url()?, &token)?.expect_error("must be logged in")?;
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn clusters_with_identically_named_objects_are_isolated() -> Result<()> {
        let env = test_env()?;
        let (alpha, beta) = (create_web_cluster(&env, "alpha")?, create_web_cluster(&env, "beta")?);
        for kubectl in [&alpha, &beta] {
            kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        }
        ensure!(env.machines()?.len() == 2, "expected one VM per cluster");
        check_object_isolation(&alpha, &beta)?;
        check_certificate_isolation(&alpha, &beta)?;
        check_network_isolation(&alpha, &beta)?;
        check_token_isolation(&alpha, &beta)?;

        for (name, kubectl) in [("alpha", &alpha), ("beta", &beta)] {
            kubectl.run_with(&["delete", "-f", "-"], web_manifest(name))?.ok()?;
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
}
