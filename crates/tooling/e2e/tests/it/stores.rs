//! Serving from etcd and PostgreSQL, and migration through all three drivers.

use anyhow::{Context, Result, bail, ensure};
use e2e::stores::{Etcd, Postgres};
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;

const SECRET: &str = "a-secret-value";
const SECRET_BASE64: &str = "YS1zZWNyZXQtdmFsdWU=";

fn expect_error(env: &TestEnv, arguments: &[&str], expected: &str) -> Result<()> {
    let Err(error) = env.run(arguments) else { bail!("{arguments:?} should have failed with {expected:?}") };
    ensure!(error.to_string().contains(expected), "expected {expected:?} in: {error}");
    Ok(())
}

fn resource_version(object: &Value) -> Result<u64> {
    Ok(object["metadata"]["resourceVersion"].as_str().context("the object has no resourceVersion")?.parse()?)
}

/// Starts the server, and waits until it serves the cluster.
fn start(env: &mut TestEnv, flags: &[&str], kubectl: &Kubectl) -> Result<()> {
    env.set_flags(&[&["--no-prepare"], flags].concat());
    env.start()?;
    until("the cluster", WAIT_TIMEOUT, || Ok(kubectl.run(&["get", "namespaces"])?.status.success()))
}

/// Checks that the controllers run, and that the Secret is intact.
fn check_cluster(kubectl: &Kubectl, deployment: &str) -> Result<()> {
    kubectl.run_ok(&["create", "deployment", deployment, "--image=unused", "--replicas=0"])?;
    let selector = format!("--selector=app={deployment}");
    until("a ReplicaSet", WAIT_TIMEOUT, || Ok(kubectl.names(&["replicasets", &selector])?.len() == 1))?;
    ensure!(kubectl.get("secret/login")?["data"]["value"] == SECRET_BASE64);
    Ok(())
}

/// Checks that a resourceVersion from before a migration is older than the current one, and no longer accepted.
fn check_old_version(kubectl: &Kubectl, old: &Value) -> Result<()> {
    let (new, old_version) = (kubectl.get("secret/login")?, resource_version(old)?);
    ensure!(new["metadata"]["uid"] == old["metadata"]["uid"] && resource_version(&new)? > old_version, "{old}\n{new}");
    kubectl.run_with(&["replace", "-f", "-"], old.to_string())?.expect_error("has been modified")?;
    let path = format!("/api/v1/secrets?watch=1&timeoutSeconds=30&resourceVersion={old_version}");
    let watch = kubectl.run(&["get", "--raw", &path])?;
    ensure!(format!("{}{}", watch.output, watch.errors).contains("too old resource version"), "{watch:?}");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_cluster_migrates_through_all_drivers() -> Result<()> {
        let (etcd, mut postgres) = (Etcd::start_with_tls(1)?, Postgres::start_with_tls()?);
        let (etcd_url, postgres_url) = (etcd.url(), postgres.url());
        let mut env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
        // This kubeconfig stays valid throughout.
        let kubectl = env.cluster("shop", &[])?;
        kubectl.run_ok(&["create", "secret", "generic", "login", &format!("--from-literal=value={SECRET}")])?;
        check_cluster(&kubectl, "on-embedded")?;
        let secret = kubectl.get("secret/login")?;
        expect_error(&env, &["admin", "store", "migrate", "--to", &etcd_url], "Stop the running server")?;

        env.crash();
        expect_error(&env, &["serve", "--store", &etcd_url], "holds an embedded store")?;
        env.run(&["admin", "store", "migrate", "--to", &etcd_url])?;
        expect_error(&env, &["serve"], "pass that store's URL")?;
        expect_error(&env, &["serve", "--store", &etcd.url_for(&etcd.addresses(), "typo")], "there is no store")?;
        start(&mut env, &["--store", &etcd_url], &kubectl)?;
        check_old_version(&kubectl, &secret)?;
        check_cluster(&kubectl, "on-etcd")?;
        let secret = kubectl.get("secret/login")?;
        expect_error(
            &env,
            &["admin", "store", "migrate", "--from", &etcd_url, "--to", &postgres_url],
            "Stop the running server",
        )?;

        env.crash();
        env.run(&["admin", "store", "migrate", "--from", &etcd_url, "--to", &postgres_url])?;
        expect_error(&env, &["serve", "--store", &etcd_url], "was migrated to postgres://")?;
        start(&mut env, &["--store", &postgres_url], &kubectl)?;
        check_old_version(&kubectl, &secret)?;
        check_cluster(&kubectl, "on-postgres")?;
        let secret = kubectl.get("secret/login")?;
        postgres.restart()?;
        until("the server to reconnect", WAIT_TIMEOUT, || Ok(kubectl.run(&["get", "secret/login"])?.status.success()))?;

        env.crash();
        env.run(&["admin", "store", "migrate", "--from", &postgres_url, "--to", "embedded"])?;
        expect_error(&env, &["admin", "store", "migrate", "--from", &etcd_url, "--to", "embedded"], "not empty")?;
        expect_error(&env, &["admin", "store", "migrate", "--to", &postgres_url], "not empty")?;
        start(&mut env, &[], &kubectl)?;
        check_old_version(&kubectl, &secret)?;
        check_cluster(&kubectl, "on-embedded-again")?;
        ensure!(kubectl.names(&["deployments"])?.len() == 4);
        ensure!(!fs::read_to_string(env.directory().join("serve.log"))?.contains(Postgres::PASSWORD));
        env.teardown()
    }

    #[test]
    fn an_external_store_is_encrypted_and_its_key_rotates() -> Result<()> {
        let postgres = Postgres::start()?;
        let directory = tempfile::tempdir()?;
        let password_file = directory.path().join("password");
        fs::write(&password_file, format!("{}\n", Postgres::PASSWORD))?;
        let url = postgres.url().replace(&format!(":{}@", Postgres::PASSWORD), "@");
        let url = format!("{url}&password-file={}", password_file.display());
        let mut env = TestEnv::with_mode(Mode::ChildProcess, &["--store", &url])?;
        let kubectl = env.cluster("shop", &[])?;
        kubectl.run_ok(&["create", "secret", "generic", "login", &format!("--from-literal=value={SECRET}")])?;
        kubectl.run_ok(&["create", "configmap", "plain", "--from-literal=value=a-plain-value"])?;
        for (text, is_readable) in [("a-plain-value", true), (SECRET_BASE64, false), ("PRIVATE KEY", false)] {
            let sql = format!("SELECT count(*) > 0 FROM socialweb.store_entries WHERE position('{text}' IN value) > 0");
            ensure!((postgres.execute(&sql)? == "t") == is_readable, "{text}");
        }

        expect_error(&env, &["admin", "key", "rotate", "--store", &url], "Stop the running server")?;
        env.crash();
        let (key_file, saved) = (env.directory().join("state/encryption.key"), directory.path().join("old.key"));
        fs::rename(&key_file, &saved)?;
        expect_error(&env, &["serve", "--store", &url], "need the same key file")?;
        ensure!(!key_file.exists(), "a key was generated for a store that has data");
        fs::copy(&saved, &key_file)?;

        expect_error(&env, &["admin", "key", "status"], "pass that store's URL")?;
        let status: Value =
            serde_json::from_str(&env.run(&["admin", "key", "rotate", "--store", &url, "-o", "json"])?)?;
        ensure!(status["keys"][0]["state"] == "unused" && status["keys"][1]["state"] == "active", "{status}");
        env.run(&[
            "admin",
            "key",
            "retire",
            status["keys"][0]["id"].as_str().context("the key has no ID")?,
            "--store",
            &url,
        ])?;
        let saved = saved.to_str().context("the path is not UTF-8")?;
        expect_error(&env, &["serve", "--store", &url, "--encryption-key-file", saved], "contains only")?;
        start(&mut env, &["--store", &url], &kubectl)?;
        check_cluster(&kubectl, "web")?;
        env.teardown()
    }
}
