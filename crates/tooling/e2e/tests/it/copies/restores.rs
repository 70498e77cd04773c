//! `cluster backups` and `cluster restore` bring back one cluster from a scheduled backup.

use super::{check_copy, expect_error, populate};
use crate::remote_cli::Fixture;
use anyhow::{Context, Result, ensure};
use e2e::gateway::{outcome, string};
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tempfile::TempDir;

/// A directory for scheduled backups.
pub(crate) struct BackupDirectory(TempDir);

impl BackupDirectory {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("repository")
    }

    /// The flag of `serve`.
    pub(crate) fn flag(&self) -> String {
        format!("--backup-to={}", self.path().display())
    }
}

/// Takes a backup, and returns its ID.
pub(crate) fn back_up(env: &TestEnv) -> Result<String> {
    string(&run_json(env, &["admin", "backup", "create"])?["id"])
}

/// The command line with which a script takes a backup.
pub(crate) fn backup_command(env: &TestEnv) -> Result<Value> {
    let program = Artifacts::from_environment()?.program;
    Ok(json!([program, "admin", "backup", "create", "--state", env.directory().join("state")]))
}

pub(crate) fn run_json(env: &TestEnv, arguments: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&env.run(&[&["--output=json"], arguments].concat())?)?)
}

/// The image of the only volume of a Cluster.
pub(super) fn image(env: &TestEnv, cluster: &Value) -> Result<PathBuf> {
    let directory = format!("state/clusters/{}/volumes", string(&cluster["status"]["logicalCluster"])?);
    let mut image = None;
    until("the volume's image", WAIT_TIMEOUT, || {
        let mut paths = fs::read_dir(env.directory().join(&directory))?.flatten().map(|entry| entry.path());
        image = paths.find(|path| path.extension().is_some_and(|extension| extension == "img"));
        Ok(image.is_some())
    })?;
    image.context("no image")
}

#[test]
fn the_commands_explain_that_a_server_has_no_scheduled_backups() -> Result<()> {
    let fixture = Fixture::with_flags(&[])?;
    for command in [&["cluster", "backups"][..], &["cluster", "restore", "shop"]] {
        fixture.cli.run(&command.join(" "))?.expect_error("has no scheduled backups")?;
        expect_error(fixture.gateway.env.run(command), "`serve --backup-to`")?;
    }
    let session = fixture.gateway.call(&fixture.user("first.test")?.tokens(), "getSession", &json!({}))?;
    assert_eq!(session.get("backups"), None);
    fixture.gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn the_operator_restores_a_hibernated_and_a_deleted_cluster_with_its_volume_and_vault() -> Result<()> {
        let directory = BackupDirectory::new()?;
        let flags = ["--hibernate-after=1s", &directory.flag()];
        let env = TestEnv::simulated(&flags)?;
        let get = |name| run_json(&env, &["cluster", "get", name]);
        let restore = |flags: &[&str]| env.run(&[&["cluster", "restore", "shop"], flags].concat());
        let source = env.cluster("shop", &["--max-nodes=3"])?;
        populate(&source)?;
        env.run(&["secret", "put", "shop", "apps/db", "--from-literal=password=first"])?;
        let source_image = image(&env, &get("shop")?)?;
        let volume = File::options().write(true).open(&source_image)?;
        volume.write_all_at(b"first", 30 << 20)?;
        let first_content = fs::read(&source_image)?;
        let idle = env.cluster("idle", &[])?;
        idle.run_ok(&["create", "deployment", "web", "--image", e2e::IMAGE, "--replicas=0"])?;
        until("hibernation", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", "idle"])?.contains("Hibernated=True")))?;
        let first = back_up(&env)?;

        // The controllers manage the restored cluster.
        env.run(&["cluster", "restore", "idle", "--as=awake"])?;
        let awake = env.kubectl("awake")?;
        awake.run_ok(&["delete", "deployment/web"])?;
        until("the garbage collector", WAIT_TIMEOUT, || Ok(awake.names(&["replicasets"])?.is_empty()))?;

        expect_error(restore(&[]), "choose a new name with --as")?;
        expect_error(restore(&["--as=a", "--backup=missing"]), "has no backup \"missing\"")?;
        expect_error(restore(&["--as=Not_Valid"]), "a cluster name must have")?;
        expect_error(env.run(&["cluster", "restore", "missing"]), "no backup has a cluster")?;
        restore(&["--as=copy"])?;
        check_copy(&source, &env.kubectl("copy")?)?;
        env.run(&["cluster", "delete", "copy"])?;

        env.run(&["secret", "put", "shop", "apps/db", "--from-literal=password=later"])?;
        fs::remove_file(&source_image)?;
        env.run(&["admin", "missing-files", "--forget"])?;
        let second = back_up(&env)?;
        env.run(&["cluster", "delete", "shop", "--purge"])?;
        let listed = run_json(&env, &["cluster", "backups", "shop"])?;
        assert_eq!([&listed[0]["id"], &listed[1]["id"]], [&json!(second), &json!(first)]);

        expect_error(restore(&[]), "lacks the volume of the claim shop/data")?;
        expect_error(env.run(&["cluster", "get", "shop"]), "there is no cluster")?;
        restore(&["--as=partial", "--allow-missing-volumes", "--stopped", "--default-settings"])?;
        assert_eq!(get("partial")?["spec"], json!({"running": false, "nodes": {}}));

        restore(&["--backup", &first])?;
        let restored = get("shop")?;
        assert_eq!(restored["spec"]["nodes"]["max"], 3);
        ensure!(fs::read(image(&env, &restored)?)? == first_content, "the volume differs from the one in the backup");
        assert_eq!(env.run(&["secret", "get", "shop", "apps/db", "--key=password"])?, "first");

        // A node that this server does not know would hold the same lock.
        let attached = File::open(image(&env, &restored)?)?;
        attached.lock()?;
        // The command fails because the backup is incomplete.
        let _ = back_up(&env);
        let newest = env.run(&["cluster", "backups"])?;
        let states: Vec<_> = newest.lines().map(|row| (row.split(' ').next(), row.rsplit(' ').next())).collect();
        ensure!(states.contains(&(Some("shop"), Some("Incomplete"))), "{newest}");
        ensure!(states.contains(&(Some("idle"), Some("Complete"))), "{newest}");
        expect_error(restore(&["--as=busy"]), "which the server could not copy")?;
        env.teardown()
    }

    #[test]
    fn an_owner_restores_only_the_clusters_of_the_account_and_within_its_limits() -> Result<()> {
        let directory = BackupDirectory::new()?;
        let fixture = Fixture::with_flags(&[&directory.flag(), "--account-max-volume-size=48Mi"])?;
        let (cli, gateway, env) = (&fixture.cli, &fixture.gateway, &fixture.gateway.env);
        cli.output("cluster create shop")?;
        let kubectl = cli.kubectl("shop.kubeconfig", "shop")?;
        kubectl.apply(&crate::volumes::claim("data", "32Mi").to_string())?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        cli.output("secret put shop db --from-literal password=mine")?;
        let content = fs::read(image(env, &cli.json("cluster get shop")?)?)?;
        env.cluster("operators", &[])?;
        let backup = back_up(env)?;

        let listed = cli.json("cluster backups")?;
        let created_at = &listed[0]["createdAt"];
        assert_eq!(listed, json!([{"id": backup, "createdAt": created_at, "cluster": "shop", "incomplete": false}]));
        cli.run("cluster backups --all")?.expect_error("only the operator account can")?;
        cli.run("cluster restore shop --as second")?.expect_error("volume limit")?;
        cli.output("cluster delete shop --purge")?;
        cli.output("cluster restore shop")?;
        ensure!(fs::read(image(env, &cli.json("cluster get shop")?)?)? == content, "the volume differs");
        assert_eq!(cli.output("secret get shop db --key password")?, "mine");
        assert_eq!(cli.json("whoami")?["usage"]["volumeBytes"], 32 << 20);
        until("the audit event", WAIT_TIMEOUT, || {
            let log = fs::read_to_string(env.directory().join("state/audit/audit.log"))?;
            Ok(log.lines().any(|event| event.contains("restoreCluster") && event.contains(&backup)))
        })?;

        // Another account gets the same response for a cluster that is not its own as for one that never existed.
        let all = run_json(env, &["cluster", "backups", "shop", "--all"])?;
        let workspace = string(&all[0]["workspace"])?;
        let other = fixture.user("second.test")?.tokens();
        assert_eq!(gateway.call(&other, "listBackups", &json!({}))?, json!({"backups": []}));
        for source in ["shop", "operators", "missing"] {
            let input = json!({"source": source, "backup": backup, "sourceWorkspace": workspace});
            assert_eq!(outcome(&gateway.try_call(&other, "restoreCluster", &input)?), "403 Forbidden");
            let response = gateway.try_call(&other, "restoreCluster", &json!({"source": source, "backup": backup}))?;
            assert_eq!(outcome(&response), "404 NotFound");
            let message =
                format!("cluster {source:?} has no backup {backup:?}; list its backups, and choose one of them");
            assert_eq!(response.json::<Value>().context("the response is not JSON")?["message"], message);
        }

        // A suspended account gets no cluster, but the operator can restore one into root.
        let (owner, input) = (fixture.user("first.test")?.tokens(), json!({"source": "shop"}));
        cli.output("cluster delete shop --purge")?;
        env.run(&["admin", "account", "suspend", "first.test"])?;
        for method in ["listBackups", "restoreCluster"] {
            assert_eq!(gateway.outcome(&owner, method, &input)?, "403 IdentityRevoked");
        }
        let restore_for_owner = || env.run(&["cluster", "restore", "shop", "--account=first.test"]);
        expect_error(restore_for_owner(), &format!("--from {workspace}"))?;
        env.run(&["cluster", "restore", "shop", "--from", &workspace])?;
        env.run(&["admin", "account", "resume", "first.test"])?;
        restore_for_owner()?;
        assert_eq!(gateway.outcome(&owner, "restoreCluster", &input)?, "409 Conflict");

        // A new account of the same DID has no backups, but the operator can give it one.
        env.run(&["admin", "account", "delete", "first.test", "--yes"])?;
        assert_eq!(gateway.call(&owner, "listBackups", &json!({}))?, json!({"backups": []}));
        assert_eq!(gateway.outcome(&owner, "restoreCluster", &input)?, "404 NotFound");
        ensure!(env.run(&["cluster", "backups", "--all"])?.contains("(deleted)"), "the old account is not marked");
        env.run(&["cluster", "restore", "shop", "--account=first.test", "--from", &workspace])?;
        assert_eq!(gateway.call(&owner, "getSession", &json!({}))?["usage"]["volumeBytes"], 32 << 20);

        // The error of a damaged repository does not describe it.
        let input = json!({"source": "shop", "name": "again", "backup": back_up(env)?});
        env.run(&["admin", "account", "set-limits", "first.test", "--volume-size=64Mi"])?;
        fs::remove_dir_all(directory.path().join("packs"))?;
        let response = gateway.try_call(&owner, "restoreCluster", &input)?;
        assert_eq!(outcome(&response), "503 ClusterUnavailable");
        let message = "the server cannot read its backups; try again later, or contact the operator";
        assert_eq!(response.json::<Value>().context("the response is not JSON")?["message"], message);
        for entry in fs::read_dir(env.directory().join("state/clusters"))? {
            ensure!(!entry?.file_name().to_string_lossy().starts_with("again-"), "the failed restore left files");
        }
        fixture.gateway.env.teardown()
    }
}
