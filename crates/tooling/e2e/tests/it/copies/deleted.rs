//! A deleted cluster with volumes can be restored for seven days, on a server without backups.

use super::restores::{BackupDirectory, back_up, image, run_json};
use super::{check_copy, expect_error, identities, populate};
use crate::remote_cli::Fixture;
use crate::volumes::{SmallDisk, claim, wait_for_warning};
use anyhow::{Result, ensure};
use api::access::MODE_ANNOTATION;
use api::ingress::HOSTS_ANNOTATION;
use e2e::gateway::string;
use e2e::{Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::process::Command;
use stored_files::deleted::{DeletedClusters, DeletedFiles};

const MIB: u64 = 1 << 20;
const DAY_SECONDS: u64 = 24 * 3600;

fn add_volume(kubectl: &Kubectl, size: &str) -> Result<()> {
    kubectl.apply(&claim("data", size).to_string())?;
    kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")
}

/// Creates a cluster with a volume, and returns the volume's image.
fn create(env: &TestEnv, name: &str, flags: &[&str], size: &str) -> Result<PathBuf> {
    add_volume(&env.cluster(name, flags)?, size)?;
    image(env, &run_json(env, &["cluster", "get", name])?)
}

fn directories(env: &TestEnv) -> Result<Vec<DeletedFiles>> {
    let mut listed = DeletedClusters::new(&env.directory().join("state")).list(None)?;
    listed.sort_by(|a, b| a.logical_cluster().cmp(b.logical_cluster()));
    Ok(listed)
}

/// The names of the deleted clusters that have files.
fn kept_names(env: &TestEnv) -> Result<Vec<String>> {
    let name = |files: &DeletedFiles| files.logical_cluster().split('-').next().unwrap_or_default().to_owned();
    Ok(directories(env)?.iter().map(name).collect())
}

#[test]
fn a_deleted_cluster_returns_as_it_was_and_as_a_copy() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let get = |name| run_json(&env, &["cluster", "get", name]);
    let kubectl = env.cluster("shop", &["--max-nodes=3", "--access=private"])?;
    populate(&kubectl)?;
    env.run(&["secret", "put", "shop", "db", "--from-literal=password=kept-in-the-vault"])?;
    let root = env.root_kubectl();
    root.run_ok(&["label", "cluster/shop", "team=web"])?;
    root.run_ok(&["annotate", "cluster/shop", &format!("{HOSTS_ANNOTATION}=shop.example.test")])?;
    let before = get("shop")?;
    let objects = identities(&kubectl)?;
    let volume = image(&env, &before)?;
    File::options().write(true).open(&volume)?.write_all_at(b"orders", 30 * MIB)?;
    let content = fs::read(&volume)?;
    let inode = fs::metadata(&volume)?.ino();

    root.run_ok(&["delete", "cluster/shop"])?;
    ensure!(!volume.exists(), "the cluster still has its files");
    ensure!(env.run(&["cluster", "backups"])?.contains("Deleted, kept until"), "the cluster is not listed");
    let archive = File::open(directories(&env)?[0].content_path())?;
    let mut reader = backup::archive::Reader::open(archive)?;
    ensure!(reader.header().key_id.is_some() && reader.next_record().is_err(), "the secrets are not encrypted");

    // The name is free, and the restore does not replace its new cluster.
    env.run(&["cluster", "create", "shop"])?;
    expect_error(env.run(&["cluster", "restore", "shop", "--in-place"]), "delete the present one first")?;
    let refusal = format!("{:#}", env.run(&["cluster", "restore", "shop"]).unwrap_err());
    ensure!(refusal.contains("a new name with --as") && !refusal.contains("--in-place"), "{refusal}");
    assert_eq!(run_json(&env, &["cluster", "delete", "shop"])?, json!({"deleted": "shop"}));

    env.stop()?;
    env.run(&["admin", "key", "rotate"])?;
    env.start()?;
    env.run(&["cluster", "restore", "shop", "--as=copy"])?;
    let copied = image(&env, &get("copy")?)?;
    ensure!(fs::read(&copied)? == content && fs::metadata(&copied)?.ino() != inode, "the copy has no own volume");

    env.run(&["cluster", "restore", "shop", "--in-place"])?;
    let after = get("shop")?;
    let settings = |cluster: &Value| {
        let metadata = &cluster["metadata"];
        let annotations = [HOSTS_ANNOTATION, MODE_ANNOTATION].map(|key| &metadata["annotations"][key]);
        json!([metadata["uid"], metadata["labels"], annotations, cluster["spec"], cluster["status"]["url"]])
    };
    assert_eq!(settings(&after), settings(&before));
    ensure!(fs::read(&volume)? == content && fs::metadata(&volume)?.ino() == inode, "the volume was not moved back");
    for name in ["shop", "copy"] {
        assert_eq!(env.run(&["secret", "get", name, "db", "--key=password"])?, "kept-in-the-vault");
    }
    let returned = env.kubectl("shop")?;
    assert_eq!(identities(&returned)?, objects);
    check_copy(&returned, &env.kubectl("copy")?)?;
    assert_eq!(kept_names(&env)?, [""; 0]);
    assert_eq!(run_json(&env, &["admin", "missing-files"])?["missing"], json!([]));
    env.teardown()
}

#[test]
fn an_account_is_charged_for_a_deleted_cluster_until_it_is_purged() -> Result<()> {
    let fixture = Fixture::with_mode(Mode::InProcess, &["--account-max-volume-size=64Mi"])?;
    let Fixture { cli, gateway, .. } = &fixture;
    let used_mib = || Ok::<_, anyhow::Error>(cli.json("whoami")?["usage"]["volumeBytes"].as_u64().unwrap_or(0) / MIB);
    cli.output("cluster create shop")?;
    add_volume(&cli.kubectl("shop.kubeconfig", "shop")?, "64Mi")?;
    let output = cli.run("cluster delete shop")?;
    ensure!(output.errors.contains("cluster restore shop --in-place"), "{}", output.errors);
    assert_eq!(used_mib()?, 64);
    assert_eq!(gateway.call(&fixture.user("first.test")?.tokens(), "getSession", &json!({}))?["deletedClusters"], 1);

    // Another account can neither see, restore nor purge it.
    let id = string(&cli.json("cluster backups")?[0]["id"])?;
    let other = fixture.user("second.test")?.tokens();
    assert_eq!(gateway.call(&other, "listBackups", &json!({"deleted": true}))?, json!({"backups": []}));
    assert_eq!(gateway.outcome(&other, "restoreCluster", &json!({"source": "shop", "backup": id}))?, "404 NotFound");
    assert_eq!(gateway.call(&other, "purgeCluster", &json!({"name": "shop", "backup": id}))?, json!({"purged": []}));

    // An account at its limit can restore it in both ways.
    cli.output("cluster restore shop --as copy")?;
    cli.run("cluster restore shop --as second")?.expect_error("cluster purge")?;
    cli.output("cluster delete copy --purge")?;
    cli.output("cluster restore shop")?;
    assert_eq!(used_mib()?, 64);
    ensure!(id.ends_with(&string(&cli.json("cluster get shop")?["status"]["logicalCluster"])?), "its URL is new");

    cli.output("cluster delete shop")?;
    cli.output("cluster create shop")?;
    let kubectl = cli.kubectl("new.kubeconfig", "shop")?;
    kubectl.apply(&claim("blocked", "32Mi").to_string())?;
    wait_for_warning(&kubectl, "pvc/blocked", "cluster purge")?;
    cli.output("cluster purge shop")?;
    cli.run("cluster purge shop")?.expect_error("keeps no such deleted cluster")?;
    add_volume(&kubectl, "32Mi")?;

    cli.output("cluster delete shop")?;
    assert_eq!(kept_names(&gateway.env)?, ["shop"]);
    gateway.env.run(&["admin", "account", "delete", "first.test", "--yes"])?;
    assert_eq!(kept_names(&gateway.env)?, [""; 0]);
    fixture.gateway.env.teardown()
}

#[test]
fn neither_a_purge_nor_a_restore_chooses_between_two_deleted_clusters_with_one_name() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    for _ in 0..2 {
        create(&env, "shop", &[], "16Mi")?;
        env.run(&["cluster", "delete", "shop"])?;
    }
    expect_error(env.run(&["cluster", "purge", "shop"]), "keeps 2 deleted clusters")?;
    let listed = run_json(&env, &["cluster", "backups", "shop"])?;
    for index in 0..2 {
        expect_error(env.run(&["cluster", "restore", "shop"]), &format!("--backup {}", string(&listed[index]["id"])?))?;
    }
    env.run(&["cluster", "purge", "shop", "--backup", &string(&listed[0]["id"])?])?;
    assert_eq!(run_json(&env, &["cluster", "backups", "shop"])?[0]["id"], listed[1]["id"]);
    env.teardown()
}

#[test]
fn only_seven_days_of_uptime_purge_a_cluster_and_a_crash_leaves_nothing_over() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    create(&env, "temporary", &["--expires-after=1h"], "16Mi")?;
    for name in ["expired", "interrupted", "recent", "returned"] {
        create(&env, name, &[], "16Mi")?;
    }
    env.run(&["cluster", "stop", "recent"])?;
    env.root_kubectl().run_ok(&["delete", "clusters", "--all"])?;
    assert_eq!(kept_names(&env)?, ["expired", "interrupted", "recent", "returned"]);
    let [expired, interrupted, recent, returned] = &directories(&env)?[..] else { unreachable!() };

    // These links are the state after a crash between a restore and the purge that follows it.
    let links = env.directory().join("links");
    let link = |from, to| Ok::<_, anyhow::Error>(Command::new("cp").arg("-al").arg(from).arg(to).status()?.success());
    ensure!(link(returned.path(""), links.clone())?, "cannot link the files");
    env.run(&["cluster", "restore", "returned", "--in-place"])?;
    env.crash();
    ensure!(link(links, returned.path(""))?, "cannot link the files back");
    fs::remove_file(interrupted.path("record.json"))?;
    fs::write(expired.path("age"), (8 * DAY_SECONDS).to_string())?;
    // To the server, this is a clock that has jumped ahead by years.
    let mut record = recent.record()?.expect("the directory is complete");
    record.deleted_at = jiff::Timestamp::UNIX_EPOCH;
    recent.commit(&record, &[])?;
    fs::write(recent.path("age"), (7 * DAY_SECONDS - 60).to_string())?;

    env.start()?;
    until("the sweep", WAIT_TIMEOUT, || Ok(kept_names(&env)? == ["recent"]))?;
    let output = env.run(&["cluster", "restore", "recent", "--in-place"])?;
    ensure!(output.contains("and is Stopped"), "{output}");
    assert_eq!(run_json(&env, &["admin", "missing-files"])?["missing"], json!([]));
    env.teardown()
}

#[test]
fn a_deleted_cluster_is_newer_than_its_backups_and_outlasts_a_restore_of_one() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let env = TestEnv::simulated(&[&directory.flag(), "--backup-interval=0"])?;
    create(&env, "shop", &[], "16Mi")?;
    let backup = back_up(&env)?;
    env.kubectl("shop")?.run_ok(&["create", "configmap", "later"])?;
    env.run(&["cluster", "delete", "shop"])?;
    back_up(&env)?;

    env.run(&["cluster", "restore", "shop", "--in-place", "--backup", &backup])?;
    env.kubectl("shop")?.run(&["get", "configmap/later"])?.expect_error("not found")?;
    env.stop()?;
    env.start()?;
    env.run(&["cluster", "restore", "shop", "--as=last"])?;
    env.kubectl("last")?.get("configmap/later")?;
    env.teardown()
}

#[test]
fn the_oldest_deleted_cluster_gives_way_when_the_disk_is_short() -> Result<()> {
    if !crate::confinement::is_root() {
        test_support::skip!("needs root, because it mounts a small file system");
    }
    // Declared first, so that the server stops before the disk is unmounted.
    let disk;
    let env = TestEnv::simulated(&[])?;
    let clusters = env.directory().join("state/clusters");
    fs::create_dir_all(&clusters)?;
    disk = SmallDisk::mount_at(clusters, 400)?;
    for name in ["older", "newer", "last"] {
        let volume = create(&env, name, &[], "64Mi")?;
        File::options().write(true).open(volume)?.write_all_at(&vec![1; 32 << 20], 16 * MIB)?;
    }
    create(&env, "temporary", &["--expires-after=1h"], "16Mi")?;
    env.run(&["cluster", "create", "empty"])?;
    env.run(&["cluster", "delete", "older"])?;
    env.run(&["cluster", "delete", "newer"])?;
    assert_eq!(kept_names(&env)?, ["newer", "older"]);

    disk.fill(240)?;
    until("the purge", WAIT_TIMEOUT, || Ok(kept_names(&env)? == ["newer"]))?;
    expect_error(env.run(&["cluster", "restore", "older", "--in-place"]), "for lack of disk space")?;
    expect_error(env.run(&["cluster", "restore", "newer", "--as=copy"]), "a restore in place needs none")?;
    env.run(&["cluster", "restore", "newer", "--in-place"])?;

    // A deletion that cannot be kept is refused, and changes nothing.
    let kubectl = env.kubectl("last")?;
    disk.fill(0)?;
    let advice = "nearly full. Purging deletes it and its volumes for good (CLI: `cluster delete last --purge`)";
    expect_error(env.run(&["cluster", "delete", "last"]), advice)?;
    kubectl.get("pvc/data")?;

    // A full disk does not prevent the deletions that free it.
    env.run(&["cluster", "delete", "empty"])?;
    env.run(&["cluster", "delete", "temporary"])?;
    assert_eq!(run_json(&env, &["cluster", "delete", "last", "--purge"])?, json!({"deleted": "last"}));
    env.root_kubectl().run_ok(&["delete", "cluster/newer"])?;
    assert_eq!(kept_names(&env)?, [""; 0]);
    expect_error(env.run(&["cluster", "restore", "last", "--in-place"]), "keeps no deleted cluster")?;
    env.teardown()
}
