//! `--backup-continuous`: a lost host loses only its last seconds, and a cluster returns to any recent moment.

mod extended;
mod upload_limit;

use super::schedule::admin_backup;
use super::{expect_error, write_s3_credentials};
use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{outcome, string};
use e2e::market::Market;
use e2e::{Artifacts, Kubectl, Mode, S3Server, TestEnv, WAIT_TIMEOUT, until};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the flags that name a prefix in the bucket after `flag`, which is `--backup-to` or `--from`.
pub(super) fn s3_flags(s3: &S3Server, directory: &Path, flag: &str) -> Result<Vec<String>> {
    Ok(vec![
        format!("{flag}=s3://{}/server", S3Server::BUCKET),
        format!("--backup-s3-endpoint={}", s3.endpoint()),
        format!("--backup-s3-credentials-file={}", write_s3_credentials(directory)?.display()),
    ])
}

pub(super) fn borrowed(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Waits until the server reports that the repository has all writes so far. Returns a time after that moment.
pub(crate) fn wait_for_backup(env: &TestEnv) -> Result<Timestamp> {
    let now = Timestamp::now();
    until("the continuous backup", WAIT_TIMEOUT, || {
        let Ok(listing) = admin_backup(env, &["list"]) else { return Ok(false) };
        Ok(serde_json::from_value::<Option<Timestamp>>(listing["completeUntil"].clone())? > Some(now))
    })?;
    Ok(Timestamp::now())
}

/// Stores `value` in an object and on the volume.
fn write(kubectl: &Kubectl, value: &str) -> Result<()> {
    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "row"}, "data": {"value": value}});
    kubectl.apply(&object.to_string())?;
    shell(kubectl, "app", &format!("echo {value} >/data/row")).map(drop)
}

fn expect_value(kubectl: &Kubectl, value: &str) -> Result<()> {
    assert_eq!(kubectl.get("configmap/row")?["data"]["value"], value);
    start(kubectl, &pod("app", "data"))?;
    assert_eq!(shell(kubectl, "app", "cat /data/row")?, value);
    Ok(())
}

/// Returns the path of a cluster's only volume, below the state directory.
pub(super) fn volume_path(kubectl: &Kubectl) -> Result<PathBuf> {
    let volume = string(&kubectl.get("pvc/data")?["spec"]["volumeName"])?;
    Ok(format!("clusters/{}/volumes/{volume}.img", kubectl.logical_cluster()?).into())
}

/// Runs `admin restore` into a new environment, whose server has not started.
pub(super) fn restore_server(original: &TestEnv, flags: &[&str]) -> Result<(TestEnv, Value)> {
    let restored = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
    let key = original.directory().join("state/encryption.key");
    let key_flag = format!("--encryption-key-file={}", key.display());
    let report = restored.run(&[&["admin", "restore", "--replace", "-o=json", &key_flag], flags].concat())?;
    fs::copy(key, restored.directory().join("state/encryption.key"))?;
    Ok((restored, serde_json::from_str(&report)?))
}

#[test]
fn an_owner_returns_to_a_moment_undoes_that_and_gets_a_deleted_cluster_back() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let market = Market::simulated(0, &[&to, "--backup-continuous"])?;
    let env = &market.gateway.env;
    let kubectl = market.cluster("shop", &["--node-provider local"])?;
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    start(&kubectl, &pod("app", "data"))?;
    write(&kubectl, "before")?;
    let time = wait_for_backup(env)?;
    write(&kubectl, "after")?;

    let restored: Value =
        serde_json::from_str(&market.cli.output(&format!("cluster restore shop --in-place --at {time} -o json"))?)?;
    let timelines = admin_backup(env, &["list"])?["timelines"].take();
    ensure!(string(&timelines[0]["lastMoment"])? > string(&restored["undoBackup"])?, "no moment has the restore");
    expect_value(&kubectl, "before")?;
    let undo = string(&restored["undoBackup"])?;
    let printed = market.cli.output(&format!("cluster restore shop --in-place --backup {undo}"))?;
    ensure!(printed.contains(&undo), "{printed}");
    expect_value(&kubectl, "after")?;
    for (at, error) in [("2020-01-01T00:00:00Z", "starts at"), ("2999-01-01T00:00:00Z", "future"), ("noon", "its zone")]
    {
        market.cli.run(&format!("cluster restore shop --as copy --at {at}"))?.expect_error(error)?;
    }
    market.network.account("other.test")?;
    let other = market.sign_in("other.test")?;
    let found = market.gateway.try_call(&other, "listBackups", &json!({"cluster": "shop", "at": time}))?;
    let restored = market.gateway.try_call(&other, "restoreCluster", &json!({"source": "shop", "backup": undo}))?;
    assert_eq!([&found, &restored].map(outcome), ["404 NotFound"; 2]);

    // No scheduled backup has this cluster, and only its deletion saves this write.
    write(&kubectl, "last")?;
    let logical_cluster = kubectl.logical_cluster()?;
    market.cli.output("cluster delete shop --purge")?;
    let newest = market.cli.json("cluster backups shop")?[0].take();
    ensure!(
        string(&newest["id"])? > undo && newest["undoesRestore"].is_null(),
        "the last moment is not listed at once"
    );
    ensure!(market.cli.output("cluster backups")?.contains("shop"), "the deleted cluster is not listed");
    market.cli.output("cluster restore shop --in-place")?;
    let returned = market.cli.kubectl("returned.kubeconfig", "shop")?;
    assert_eq!(returned.logical_cluster()?, logical_cluster);
    expect_value(&returned, "last")?;
    market.cli.output("cluster delete shop")?;
    market.teardown()
}

#[test]
fn a_cluster_that_is_deleted_between_two_runs_of_the_backup_returns_from_its_last_moment() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let flags = [&to, "--backup-interval=0", "--backup-continuous"];
    let mut env = TestEnv::simulated(&flags)?;
    let kubectl = env.cluster("shop", &[])?;
    admin_backup(&env, &["create"])?;
    kubectl.run_ok(&["create", "configmap", "after-the-backup"])?;
    wait_for_backup(&env)?;

    // No round sees the deletion, as after a crash that follows it.
    env.stop()?;
    env.set_flags(&[]);
    env.start()?;
    env.run(&["cluster", "delete", "shop"])?;
    env.stop()?;
    env.set_flags(&flags);
    env.start()?;
    wait_for_backup(&env)?;
    env.run(&["cluster", "restore", "shop", "--in-place"])?;
    env.kubectl("shop")?.get("configmap/after-the-backup")?;
    env.teardown()
}

#[test]
fn pruning_removes_a_deleted_backup_at_once() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let env = TestEnv::simulated(&[&to, "--backup-interval=0"])?;
    let older = string(&admin_backup(&env, &["create"])?["id"])?;
    admin_backup(&env, &["create"])?;
    admin_backup(&env, &["delete", &older])?;
    assert_eq!(admin_backup(&env, &["prune"])?["deleted"], json!([older]));
    assert_eq!(fs::read_dir(repository.path().join("backups"))?.count(), 1);
    admin_backup(&env, &["verify"])?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn writes_of_local_and_rented_nodes_survive_an_outage_of_s3_and_the_loss_of_the_host() -> Result<()> {
        let mut s3 = S3Server::start()?;
        let directory = tempfile::tempdir()?;
        let flags = s3_flags(&s3, directory.path(), "--backup-to")?;
        let market =
            Market::with_mode(Mode::ChildProcess, 1, &[&borrowed(&flags)[..], &["--backup-continuous"]].concat())?;
        let env = &market.gateway.env;
        let clusters = [market.cluster("local", &["--node-provider local"])?, market.cluster("rented", &[])?];
        for kubectl in &clusters {
            kubectl.apply(&claim("data", "16Mi").to_string())?;
            start(kubectl, &pod("app", "data"))?;
            write(kubectl, "first")?;
        }
        let first_time = wait_for_backup(env)?;
        let paths = clusters.iter().map(volume_path).collect::<Result<Vec<_>>>()?;
        let read_volumes = |env: &TestEnv| {
            paths.iter().map(|path| fs::read(env.directory().join("state").join(path))).collect::<Result<Vec<_>, _>>()
        };
        let first_volumes = read_volumes(env)?;

        s3.stop();
        clusters.iter().try_for_each(|kubectl| write(kubectl, "second"))?;
        let written_at = Timestamp::now().as_second() as f64;
        until("a warning of the outage", WAIT_TIMEOUT, || {
            let findings = env.run(&["doctor"]).unwrap_or_else(|error| error.to_string());
            Ok(findings.contains("behind: cannot write"))
        })?;
        let metrics = env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
        let reported =
            metrics.lines().find_map(|line| line.strip_prefix("socialweb_backup_continuous_timestamp_seconds "));
        ensure!(reported.context("no metric")?.parse::<f64>()? <= written_at, "the outage has caused no lag");
        s3.restart()?;
        wait_for_backup(env)?;
        let last_volumes = read_volumes(env)?;
        env.crash();

        let from = s3_flags(&s3, directory.path(), "--from")?;
        let (mut restored, report) = restore_server(env, &borrowed(&from))?;
        ensure!(read_volumes(&restored)? == last_volumes && report["delays"] == json!([]), "{report}");
        let at_flag = format!("--at={first_time}");
        let (earlier, report) = restore_server(env, &[&borrowed(&from)[..], &[&at_flag]].concat())?;
        ensure!(read_volumes(&earlier)? == first_volumes && first_volumes != last_volumes, "{report}");
        earlier.discard()?;
        let too_early = restore_server(env, &[&borrowed(&from)[..], &["--at=1h ago"]].concat());
        expect_error(too_early.map(|_| String::new()), "the continuous backup starts at")?;

        // The restored server reads the moments of its predecessor.
        restored.set_flags(&borrowed(&flags));
        restored.set_mode(Mode::InProcess)?;
        restored.start()?;
        let account =
            api::account::workspace_of(paths[1].iter().nth(1).and_then(|name| name.to_str()).context("no name")?);
        restored.run(&["cluster", "restore", "rented", "--from", account, "--default-settings", &at_flag])?;
        expect_value(&restored.kubectl("rented")?, "first")?;
        restored.discard()?;

        env.start()?;
        market.cli.output("cluster delete local")?;
        market.cli.output("cluster delete rented")?;
        market.teardown()
    }

    #[test]
    fn a_deletion_waits_for_the_repository_and_then_says_what_it_lacks() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let repository = directory.path().join("repository");
        let unmounted = directory.path().join("unmounted");
        let to = format!("--backup-to={}", repository.display());
        let env = TestEnv::simulated(&[&to, "--backup-interval=0", "--backup-continuous"])?;
        let kubectl = env.cluster("saved", &[])?;
        env.cluster("lost", &[])?;
        wait_for_backup(&env)?;

        fs::rename(&repository, &unmounted)?;
        kubectl.run_ok(&["create", "configmap", "during-the-outage"])?;
        let deleted: Value = serde_json::from_str(&env.run(&["cluster", "delete", "lost", "-o=json"])?)?;
        // The warning names a time until the server has noticed that the earlier moments are gone too.
        let warning = string(&deleted["notSaved"])?;
        ensure!(warning.contains("lacks its writes since") || warning.contains("has no current moment"), "{warning}");

        env.run(&["cluster", "delete", "saved", "--no-wait"])?;
        let root = env.root_kubectl();
        root.run_ok(&["wait", "cluster/saved", "--for=condition=Saving"])?;
        fs::rename(&unmounted, &repository)?;
        until("the end of the deletion", WAIT_TIMEOUT, || Ok(!env.run(&["cluster", "list"])?.contains("saved")))?;
        env.run(&["cluster", "restore", "saved", "--in-place"])?;
        env.kubectl("saved")?.get("configmap/during-the-outage")?;
        env.teardown()
    }

    #[test]
    fn an_idle_server_uploads_nothing_and_an_imported_image_follows() -> Result<()> {
        let repository = tempfile::tempdir()?;
        let env =
            TestEnv::simulated(&[&format!("--backup-to={}", repository.path().display()), "--backup-continuous"])?;
        let kubectl = env.cluster("idle", &[])?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        env.run(&["admin", "image", "import", &Artifacts::from_environment()?.image.to_string_lossy()])?;
        let location = format!("--from={}", repository.path().display());
        until("the image in the last moment", WAIT_TIMEOUT, || {
            wait_for_backup(&env)?;
            // `until` would retry a returned error.
            let (restored, _) =
                restore_server(&env, &[&location, "--backup=latest"]).expect("every moment can be restored");
            let has_image = restored.run(&["admin", "image", "list"])?.contains("busybox");
            restored.discard()?;
            Ok(has_image)
        })?;
        let timelines = || anyhow::Ok(admin_backup(&env, &["list"])?["timelines"].take());
        until("two rounds without a moment", WAIT_TIMEOUT, || {
            let before = timelines()?;
            wait_for_backup(&env)?;
            wait_for_backup(&env)?;
            Ok(timelines()? == before)
        })?;
        let timeline = string(&timelines()?[0]["id"])?;
        expect_error(env.run(&["admin", "backup", "delete", &timeline]), "is writing to this timeline")?;

        // The server does not report moments that the repository has lost, and starts again.
        fs::remove_dir_all(repository.path().join("moments"))?;
        wait_for_backup(&env)?;
        ensure!(timelines()?[0]["id"].as_str().is_some_and(|id| id != timeline), "the lost timeline counts as current");
        env.teardown()
    }

    #[test]
    fn a_timeline_that_starts_without_the_volumes_is_behind_and_is_not_restored_by_default() -> Result<()> {
        let repository = tempfile::tempdir()?;
        let to = format!("--backup-to={}", repository.path().display());
        let mut env = TestEnv::simulated(&[&to, "--backup-interval=0"])?;
        let kubectl = env.cluster("app", &[])?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        until("the volume's record", WAIT_TIMEOUT, || {
            Ok(env.run(&["doctor"]).unwrap_or_else(|error| error.to_string()).contains("1 file"))
        })?;
        let complete = string(&admin_backup(&env, &["create"])?["id"])?;
        env.stop()?;
        let state = env.directory().join("state");
        fs::rename(state.join("clusters"), state.join("disk"))?;
        env.set_flags(&[&to, "--backup-interval=0", "--backup-continuous"]);
        env.start()?;

        let from = format!("--from={}", repository.path().display());
        until("a refusal of the last moment", WAIT_TIMEOUT, || match restore_server(&env, &[&from]) {
            Ok((restored, _)) => restored.discard().map(|()| false),
            Err(error) => Ok(format!("{error:#}").contains(&format!("--backup {complete}"))),
        })?;
        let complete_until = || anyhow::Ok(admin_backup(&env, &["list"])?["completeUntil"].take());
        until("the first report", WAIT_TIMEOUT, || Ok(!complete_until()?.is_null()))?;
        let behind = complete_until()?;
        kubectl.run_ok(&["create", "configmap", "later"])?;
        let timelines = admin_backup(&env, &["list"])?["timelines"].take();
        until("another moment", WAIT_TIMEOUT, || {
            kubectl.run_ok(&[
                "label",
                "--overwrite",
                "configmap/later",
                &format!("time={}", Timestamp::now().as_second()),
            ])?;
            Ok(admin_backup(&env, &["list"])?["timelines"] != timelines)
        })?;
        assert_eq!(complete_until()?, behind);
        env.teardown()
    }

    #[test]
    fn a_timeline_without_its_checkpoint_or_its_moments_is_reported() -> Result<()> {
        let repository = tempfile::tempdir()?;
        let to = format!("--backup-to={}", repository.path().display());
        let env = TestEnv::simulated(&[&to, "--backup-interval=0", "--backup-continuous"])?;
        let older = string(&admin_backup(&env, &["create"])?["id"])?;
        let kubectl = env.cluster("app", &[])?;
        wait_for_backup(&env)?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        wait_for_backup(&env)?;
        let timeline = string(&admin_backup(&env, &["list"])?["timelines"][0]["id"])?;
        env.stop()?;

        let first_object_in = |directory: &str| {
            let entries = fs::read_dir(repository.path().join(directory))?.flatten();
            let of_timeline = entries.filter(|entry| entry.file_name().to_string_lossy().contains(&timeline));
            of_timeline.map(|entry| entry.path()).min().context("the timeline has no object")
        };
        let from = format!("--from={}", repository.path().display());
        let key = format!("--encryption-key-file={}", env.directory().join("state/encryption.key").display());
        let verify = || env.run(&["admin", "backup", "verify", &from, &key]);
        let hidden = repository.path().join("hidden");
        for lost in [first_object_in("backups")?, first_object_in("moments")?, repository.path().join("moments")] {
            verify()?;
            fs::rename(&lost, &hidden)?;
            ensure!(verify().is_err(), "the repository is intact without {}", lost.display());
            expect_error(restore_server(&env, &[&from]).map(|_| String::new()), &format!("pass `--backup {older}`"))?;
            restore_server(&env, &[&from, "--backup", &older])?.0.discard()?;
            fs::rename(&hidden, &lost)?;
        }
        env.discard()
    }
}
