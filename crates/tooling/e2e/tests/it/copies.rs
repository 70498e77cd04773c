//! `cluster fork`, `cluster export`, `cluster import`, `backup` and `restore`.

mod accounts;
mod backup_model;
pub(crate) mod backups;
mod bad_archives;
mod buckets;
mod charges;
pub(crate) mod continuous;
mod deleted;
mod ended_access;
mod extended;
mod in_place;
mod interruptions;
mod lineage;
mod missing_files;
mod notifications;
mod private_keys;
pub(crate) mod recovery;
mod repository;
pub(crate) mod restores;
mod schedule;
mod second_move;
mod unused_images;

use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, Mode, S3Server, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Instant;

const CRD: &str = include_str!("manifests/shirts.yaml");
const OBJECTS: &str = include_str!("manifests/copied.yaml");

fn env_without_nodes(mode: Mode) -> Result<TestEnv> {
    TestEnv::with_mode(mode, &[])
}

/// The path of a file in a test's directory.
fn file(env: &TestEnv, name: &str) -> String {
    env.directory().join(name).display().to_string()
}

/// Writes the credentials of [`S3Server`] to a file in `directory`, and returns its path.
fn write_s3_credentials(directory: &Path) -> Result<PathBuf> {
    let (path, id, secret) = (directory.join("s3-credentials"), S3Server::ACCESS_KEY_ID, S3Server::SECRET_ACCESS_KEY);
    std::fs::write(&path, format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n"))?;
    Ok(path)
}

/// Requires a command to fail with a message that contains `expected`.
pub(crate) fn expect_error(result: Result<String>, expected: &str) -> Result<()> {
    let error = format!("{:#}", result.err().with_context(|| format!("expected the error {expected:?}"))?);
    ensure!(error.contains(expected), "expected {expected:?}, got: {error}");
    Ok(())
}

/// Applies the sample objects, and waits until the controllers have acted on them.
fn populate(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(CRD)?;
    kubectl.apply(OBJECTS)?;
    kubectl.wait(&["-n", "shop", "pvc/data"], "--for=jsonpath={.status.phase}=Bound")?;
    kubectl.wait(&["-n", "shop", "deployment/web"], "--for=jsonpath={.status.replicas}=1")?;
    // These change default objects, which a cluster does not store until then.
    kubectl.run_ok(&["label", "namespace/default", "service/kubernetes", "copied=yes"])?;
    kubectl.run_ok(&["delete", "clusterrole/edit"])
}

/// The names and UIDs of the sample objects and of those that controllers have created for them.
fn identities(kubectl: &Kubectl) -> Result<String> {
    let kinds = "all,pvc,pv,secrets,serviceaccounts,shirts,namespaces,rolebindings,clusterroles";
    kubectl.output(&["get", kinds, "-A", "-o", "custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid"])
}

fn token(kubectl: &Kubectl) -> Result<String> {
    kubectl.output(&["get", "secret/token", "-o", "go-template={{.data.token | base64decode}}"])
}

/// Returns a kubectl with the address of `cluster` and another credential.
pub(crate) fn with_user(cluster: &Kubectl, user: Value) -> Result<Kubectl> {
    let mut config = kubeconfig(cluster)?;
    // Without a path, the credential would select its own cluster.
    config["clusters"][0]["cluster"]["server"] = cluster.cluster_url()?.into();
    config["users"][0]["user"] = user;
    let path = cluster.kubeconfig().with_extension("other-user");
    std::fs::write(&path, config.to_string())?;
    Ok(cluster.with_kubeconfig(path))
}

fn kubeconfig(kubectl: &Kubectl) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.output(&["config", "view", "--raw", "-o", "json"])?)?)
}

/// Checks that `copy` has the objects of `source`, the server's state that belongs to them, and its own credentials.
fn check_copy(source: &Kubectl, copy: &Kubectl) -> Result<()> {
    assert_eq!(identities(copy)?, identities(source)?);
    assert_eq!(
        copy.output(&["get", "-n", "shop", "secret/password", "-o", "jsonpath={.data.password}"])?,
        "aHVudGVyMg=="
    );
    assert_eq!(copy.names(&["namespaces,services", "-l", "copied=yes"])?.len(), 2);

    copy.run(&["create", "configmap", "banned"])?.expect_error("this name is banned")?;
    copy.run(&["create", "service", "clusterip", "a", "--tcp=80", "-n", "shop"])?.expect_error("exceeded quota")?;
    copy.run(&["create", "service", "clusterip", "a", "--tcp=80", "--clusterip=10.96.7.7"])?
        .expect_error("already allocated")?;
    copy.run(&["create", "service", "nodeport", "a", "--tcp=80", "--node-port=30080"])?
        .expect_error("already allocated")?;

    let list = ["get", "--raw", "/api/v1/namespaces/default/services"];
    let certificate = |kubectl: &Kubectl| Ok::<_, anyhow::Error>(kubeconfig(kubectl)?["users"][0]["user"].take());
    with_user(copy, json!({"token": token(copy)?}))?.run_ok(&list)?;
    for user in [json!({"token": token(source)?}), certificate(source)?] {
        with_user(copy, user)?.run(&["get", "services"])?.expect_error("You must be logged in")?;
    }

    // The controllers manage the copy, and only the copy.
    let pods = |kubectl: &Kubectl| Ok::<_, anyhow::Error>(kubectl.names(&["pods", "-n", "shop"])?.len());
    copy.run_ok(&["scale", "-n", "shop", "deployment/web", "--replicas=2"])?;
    until("a second Pod", WAIT_TIMEOUT, || Ok(pods(copy)? == 2))?;
    copy.run_ok(&["delete", "-n", "shop", "deployment/web"])?;
    until("the garbage collector", WAIT_TIMEOUT, || Ok(pods(copy)? == 0))?;
    assert_eq!(pods(source)?, 1);
    Ok(())
}

#[test]
fn a_fork_and_an_import_on_another_server_have_the_objects_and_new_credentials() -> Result<()> {
    let env = env_without_nodes(Mode::InProcess)?;
    let other = env_without_nodes(Mode::InProcess)?;
    let source = env.cluster("source", &["--max-nodes=3"])?;
    populate(&source)?;

    env.run(&["cluster", "fork", "source", "fork"])?;
    check_copy(&source, &env.kubectl("fork")?)?;
    expect_error(env.run(&["cluster", "fork", "source", "fork"]), "already exists")?;
    expect_error(env.run(&["cluster", "fork", "source", "Not/Valid"]), "a cluster name must have")?;
    expect_error(env.run(&["cluster", "fork", "missing", "a"]), "there is no cluster")?;

    let archive = file(&env, "source.cluster");
    env.run(&["cluster", "export", "source", &archive])?;
    expect_error(env.run(&["cluster", "export", "source", &archive]), "exists")?;
    other.run(&["cluster", "import", &archive, "imported"])?;
    check_copy(&source, &other.kubectl("imported")?)?;
    assert_eq!(other.root_kubectl().get("cluster/imported")?["spec"]["nodes"]["max"], 3);

    other.run(&["cluster", "import", &archive, "plain", "--stopped", "--default-settings"])?;
    assert_eq!(other.root_kubectl().get("cluster/plain")?["spec"], json!({"running": false, "nodes": {}}));
    // The credentials of a cluster do not reach the operator's endpoints.
    source.run(&["get", "--raw", "/transfers/backup"])?.expect_error("NotFound")?;
    let tenant_in_root = with_user(&env.root_kubectl(), kubeconfig(&source)?["users"][0]["user"].take())?;
    tenant_in_root.run(&["get", "--raw", "/transfers/backup"])?.expect_error("You must be logged in")?;
    other.teardown()?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn a_copy_of_a_thousand_objects_is_complete_and_reconciled() -> Result<()> {
        let env = env_without_nodes(Mode::InProcess)?;
        let objects =
            (0..1000).map(|index| bad_archives::config_map("default", &format!("c{index}"), &"x".repeat(1024)));
        bad_archives::write_archive(&file(&env, "large.cluster"), objects.chain([bad_archives::deployment()]))?;
        env.run(&["cluster", "import", &file(&env, "large.cluster"), "large"])?;
        // The controllers act on the published copy without a further write.
        let large = env.kubectl("large")?;
        until("the Deployment's Pod", WAIT_TIMEOUT, || Ok(large.names(&["pods"])?.len() == 1))?;
        for name in ["first", "second", "third"] {
            let started = Instant::now();
            let output = env.run(&["cluster", "fork", "large", name])?;
            eprintln!("{} (the command took {:?})", output.trim(), started.elapsed());
        }
        // The default namespace also has `kube-root-ca.crt`.
        assert_eq!(env.kubectl("third")?.names(&["configmaps"])?.len(), 1001);
        env.teardown()
    }
}
