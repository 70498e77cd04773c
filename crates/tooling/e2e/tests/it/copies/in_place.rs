//! `cluster restore --in-place` replaces the content of a cluster, or brings back a deleted one, at the same URLs.

use super::restores::{BackupDirectory, back_up, run_json};
use super::{expect_error, with_user};
use crate::remote_cli::Fixture;
use crate::volumes::{claim, count_cluster_directories, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{outcome, string};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;

/// Serves the files of the claim `data`.
const SITE: &str = include_str!("../manifests/volume_site.yaml");
const LOGGED_OUT: &str = "You must be logged in";

fn write_page(kubectl: &Kubectl, text: &str) -> Result<()> {
    kubectl.wait(&["deployment/site"], "--for=condition=Available")?;
    shell(kubectl, "deployment/site", &format!("echo {text} > /data/index.html")).map(drop)
}

fn secret_token(kubectl: &Kubectl, name: &str) -> Result<String> {
    kubectl.output(&["get", "secret", name, "-o", "go-template={{.data.token | base64decode}}"])
}

fn accepts_token(kubectl: &Kubectl, token: &str) -> Result<bool> {
    let output = with_user(kubectl, json!({"token": token}))?.run(&["auth", "whoami"])?;
    ensure!(output.errors.is_empty() || output.errors.contains(LOGGED_OUT), "{}", output.errors);
    Ok(output.errors.is_empty())
}

#[test]
fn an_owners_restore_leaves_the_old_or_the_new_content_after_a_crash() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let limits = ["--account-max-clusters=1", "--account-max-volume-size=24Mi"];
    let fixture = Fixture::with_flags(&[&[&directory.flag(), "--backup-interval=0"], &limits[..]].concat())?;
    let Fixture { cli, gateway, .. } = &fixture;
    let env = &gateway.env;
    cli.output("cluster create shop")?;
    let revoked = cli.kubectl("revoked.kubeconfig", "shop")?;
    let serial = string(&cli.json("cluster list-kubeconfigs shop")?[0]["serial"])?;
    let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
    let write = |text: &str| {
        shell(&kubectl, "writer", &format!("echo {text} > /data/file"))?;
        kubectl.run_ok(&["label", "--overwrite", "pvc/data", &format!("content={text}")])?;
        cli.output(&format!("secret put shop db --from-literal content={text}"))
    };
    let expect_content = |text: &str| {
        start(&kubectl, &pod("writer", "data"))?;
        assert_eq!(shell(&kubectl, "writer", "cat /data/file")?, text);
        assert_eq!(kubectl.get("pvc/data")?["metadata"]["labels"]["content"], text);
        assert_eq!(cli.output("secret get shop db --key content")?, text);
        anyhow::Ok(())
    };
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    start(&kubectl, &pod("writer", "data"))?;
    write("first")?;
    let backup = back_up(env)?;
    write("second")?;
    cli.output(&format!("cluster revoke-kubeconfig shop {serial}"))?;

    let input = json!({"source": "shop", "backup": backup, "inPlace": true});
    let other = fixture.user("second.test")?.tokens();
    assert_eq!(outcome(&gateway.try_call(&other, "restoreCluster", &input)?), "404 NotFound");

    // A finalizer on the NodeClaim makes a restore wait after it has stopped the cluster.
    let logical_cluster = kubectl.logical_cluster()?;
    let workspace = logical_cluster.rsplit('-').next().context("no account ID")?;
    let root = env.root_kubectl();
    let server =
        format!("--server={}", root.cluster_url()?.replace("/clusters/root", &format!("/clusters/{workspace}")));
    let patch_claim = |patch: Value| {
        let name = root.names(&["nodeclaims", &server])?.pop().context("no NodeClaim")?;
        root.run_ok(&["patch", &name, &server, "--type=json", "--patch", &json!([patch]).to_string()])
    };
    let start_blocked_restore = || {
        patch_claim(json!({"op": "add", "path": "/metadata/finalizers/-", "value": "example.com/test"}))?;
        let restore = cli.stream(&format!("cluster restore shop --in-place --backup {backup}"))?;
        until("the release of the node", WAIT_TIMEOUT, || {
            let claims = root.list(&["nodeclaims", &server])?;
            Ok(claims.iter().all(|claim| claim["metadata"]["finalizers"] == json!(["example.com/test"])))
        })?;
        anyhow::Ok(restore)
    };
    let unblock = || patch_claim(json!({"op": "remove", "path": "/metadata/finalizers"}));

    let _restore = start_blocked_restore()?;
    cli.run("cluster start shop")?.expect_error("is being restored in place")?;
    env.crash();
    env.start()?;
    unblock()?;
    expect_content("second")?;

    // This directory makes the last step fail, when the cluster has the new objects and the old volume.
    let restore = start_blocked_restore()?;
    let mut directories = fs::read_dir(env.directory().join("state/clusters"))?.flatten().map(|entry| entry.path());
    let staged = directories.find(|path| path.join("volumes").exists() && !path.ends_with(&logical_cluster));
    let obstacle = staged.context("no staged volumes")?.join("replaced");
    fs::create_dir(&obstacle)?;
    unblock()?;
    let (status, output) = restore.wait(WAIT_TIMEOUT)?;
    ensure!(!status.success() && output.contains("the restore was interrupted"), "{output}");
    kubectl.run(&["get", "--raw", "/api/v1/pods"])?.expect_error("the cluster is stopped")?;
    cli.run("secret get shop db")?.expect_error("is being restored in place")?;
    env.crash();
    fs::remove_dir(obstacle)?;
    env.start()?;
    expect_content("first")?;
    revoked.run(&["get", "services"])?.expect_error(LOGGED_OUT)?;
    assert_eq!(cli.json("whoami")?["usage"]["volumeBytes"], 16 << 20);
    assert_eq!(count_cluster_directories(env), 1);

    // A stopped cluster stays stopped, and the default is not the backup that undoes the last restore.
    cli.output("cluster stop shop")?;
    let output = cli.output("cluster restore shop --in-place")?;
    ensure!(output.contains(&format!("restored from backup {backup}")), "{output}");
    ensure!(output.contains("and is Stopped") && output.contains("has the replaced content"), "{output}");

    cli.output("cluster delete shop --purge")?;
    cli.output(&format!("cluster restore shop --in-place --backup {backup} --stopped"))?;
    assert_eq!(cli.json("cluster get shop")?["status"]["logicalCluster"], logical_cluster);
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_operator_restores_a_cluster_undoes_that_and_brings_it_back_after_its_deletion() -> Result<()> {
        let directory = BackupDirectory::new()?;
        let first_port = test_support::reserve_ports(2);
        let ports = format!("--load-balancer-ports={first_port}-{}", first_port + 1);
        let env = TestEnv::simulated(&[&directory.flag(), "--backup-interval=0", LISTEN_FLAG, &ports])?;
        let restore = |backup: &str| run_json(&env, &["cluster", "restore", "shop", "--in-place", "--backup", backup]);
        let password = || env.run(&["secret", "get", "shop", "db", "--key=password"]);
        let kubectl = env.cluster("shop", &[])?;
        let site = Site::of_cluster(&env.root_kubectl().get("cluster/shop")?)?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        kubectl.apply(SITE)?;
        write_page(&kubectl, "first")?;
        let balancer = Site::of_service(&kubectl, "site")?;
        env.run(&["secret", "put", "shop", "db", "--from-literal=password=first"])?;
        let kept_token = secret_token(&kubectl, "kept")?;
        let revoked_token = secret_token(&kubectl, "revoked")?;
        let expiring_token = kubectl.output(&["create", "token", "default"])?.trim().to_owned();
        let first = back_up(&env)?;

        write_page(&kubectl, "second")?;
        env.run(&["secret", "put", "shop", "db", "--from-literal=password=second"])?;
        env.run(&["cluster", "update", "shop", "--max-nodes=2"])?;
        kubectl.run_ok(&["create", "configmap", "later"])?;
        kubectl.run_ok(&["delete", "secret/revoked"])?;
        let version = string(&kubectl.get("configmap/later")?["metadata"]["resourceVersion"])?;

        let restored = restore(&first)?;
        assert_eq!(restored["cluster"]["spec"], json!({"nodes": {"max": 2}}));
        site.wait_for("/", 200, "first")?;
        assert_eq!(Site::of_service(&kubectl, "site")?.port, balancer.port);
        assert_eq!(password()?, "first");
        kubectl.run(&["get", "configmap/later"])?.expect_error("not found")?;
        ensure!(
            accepts_token(&kubectl, &kept_token)? && accepts_token(&kubectl, &expiring_token)?,
            "a token has ended"
        );
        ensure!(!accepts_token(&kubectl, &revoked_token)?, "the token of a deleted Secret is valid again");
        let watch =
            format!("{}/api/v1/configmaps?watch=1&timeoutSeconds=1&resourceVersion={version}", kubectl.cluster_url()?);
        let events = kubectl.output(&["get", "--raw", &watch])?;
        ensure!(events.contains("too old resource version"), "{events}");

        restore(&string(&restored["undoBackup"])?)?;
        site.wait_for("/", 200, "second")?;
        assert_eq!(password()?, "second");
        kubectl.run_ok(&["get", "configmap/later"])?;
        assert_eq!(count_cluster_directories(&env), 1);

        // The backup of a deleted cluster does not replace another cluster with its name.
        env.run(&["cluster", "delete", "shop"])?;
        env.run(&["cluster", "create", "shop"])?;
        expect_error(restore(&first).map(|output| output.to_string()), "has an earlier cluster with this name")?;
        env.run(&["cluster", "delete", "shop"])?;

        let returned = restore(&first)?;
        assert_eq!(returned["cluster"]["status"]["url"], restored["cluster"]["status"]["url"]);
        assert_eq!(returned.get("undoBackup"), None);
        site.wait_for("/", 200, "first")?;
        assert_eq!(password()?, "first");
        kubectl.run(&["get", "services"])?.expect_error(LOGGED_OUT)?;
        let kubectl = env.kubectl("shop")?;
        for token in [kept_token, expiring_token] {
            ensure!(!accepts_token(&kubectl, &token)?, "a token of the deleted cluster is valid again");
        }
        ensure!(accepts_token(&kubectl, &secret_token(&kubectl, "kept")?)?, "the new token is not valid");
        env.run(&["cluster", "delete", "shop"])?;
        env.teardown()
    }
}
