//! Tests that tenants cannot make the server connect to a public address of its own host.
//!
//! The test has a network namespace without routes. The address is a documentation address on its loopback interface.

use super::quiet::QuietAccount;
use super::{FLAGS, LAUNCHER, restart};
use crate::workspaces::{at, create, create_at, create_cluster, workspace};
use anyhow::{Result, ensure};
use e2e::hosts::with_hub_without_vms;
use e2e::{Artifacts, Kubectl, TestEnv};
use serde_json::json;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::process::Command;

const ADDRESS: &str = "203.0.113.7";

/// Creates a mount, a webhook and a SecretStore that point to `url`. Returns the workspace that has the last two.
fn point_to(root: &Kubectl, url: &str) -> Result<Kubectl> {
    let org = create_at(root, "root:org")?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "remotes.example.com", "annotations": {"experimental.tenancy.kcp.io/is-mount": "true"}},
        "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": "remotes", "kind": "Remote"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    create(&org, &crd)?;
    let reference = json!({"apiVersion": "example.com/v1", "kind": "Remote", "name": "own"});
    let remote = json!({"apiVersion": "example.com/v1", "kind": "Remote", "metadata": {"name": "own"},
        "status": {"phase": "Ready", "URL": url}});
    create(&org, &remote)?;
    create(&org, &workspace("own", json!({"mount": {"ref": reference}})))?;

    let cluster = create_cluster(root, "root:org", "app")?;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["services"]});
    let webhook = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "own"}, "webhooks": [{"name": "own.example.com", "clientConfig": {"url": url},
        "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 1}]});
    create(&cluster, &webhook)?;
    cluster.run_ok(&["create", "secret", "generic", "token", "--from-literal=token=unused"])?;
    let vault = json!({"server": url, "path": "secret", "auth": {"tokenSecretRef": {"name": "token", "key": "token"}}});
    let store = json!({"apiVersion": "external-secrets.io/v1", "kind": "SecretStore", "metadata": {"name": "own"},
        "spec": {"provider": {"vault": vault}}});
    create(&cluster, &store)?;
    Ok(cluster)
}

#[test]
fn a_public_address_of_the_host_is_refused_unless_it_is_allowed() -> Result<()> {
    with_hub_without_vms(|_| {
        let added = Command::new("ip").args(["address", "add", &format!("{ADDRESS}/32"), "dev", "lo"]).status()?;
        ensure!(added.success(), "cannot add the address");
        let service = TcpListener::bind((ADDRESS, 0))?;
        service.set_nonblocking(true)?;
        let url = format!("https://{}", service.local_addr()?);

        let mut env = TestEnv::launched_by(Artifacts::from_environment()?, LAUNCHER, FLAGS)?;
        let quiet = QuietAccount::create(&env)?;
        let cluster = point_to(&env.root_kubectl(), &url)?;
        let create_service = || cluster.run(&["create", "service", "clusterip", "web", "--tcp=80"]);
        at(&env.root_kubectl(), "root:org:own")?
            .run(&["get", "--raw", "/api"])?
            .expect_error("--webhook-allow-network")?;
        create_service()?.expect_error("--webhook-allow-network")?;
        cluster
            .until("secretstore/own", |store| store["status"].to_string().contains("--secret-store-allow-network"))?;
        let request = atproto::http::Request::get(url.parse()?);
        let fetched = e2e::gateway::block_on(atproto::HttpClient::new(Default::default()).send(request));
        ensure!(fetched.is_err_and(|error| matches!(error.kind, atproto::http::ErrorKind::Forbidden)));
        assert_eq!(service.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

        let quiet = quiet.check_around(|| restart(&env))?;
        create_service()?.expect_error("--webhook-allow-network")?;

        env.set_flags(&["--no-prepare", &format!("--webhook-allow-network={ADDRESS}/32")]);
        let quiet = quiet.check_around(|| restart(&env))?;
        // The service never answers.
        create_service()?.expect_error("context deadline exceeded")?;
        service.accept()?;
        drop(quiet);
        env.teardown()
    })
}
