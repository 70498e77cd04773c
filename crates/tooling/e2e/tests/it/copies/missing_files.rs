//! A server notices that a volume, the disk of all volumes, or its backup repository is gone.

use super::continuous::restore_server;
use super::schedule::{admin_backup, backup_ids};
use super::{expect_error, file};
use crate::snapshots::{snapshot, take, with_source};
use crate::volumes::{SmallDisk, claim, pod, shell, start, wait_for_capacity, wait_for_warning};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use tempfile::TempDir;

/// A server that keeps two backups, with the cluster `app`, its claim `data` and its snapshot `daily`.
struct Fixture {
    env: TestEnv,
    kubectl: Kubectl,
    /// The image of the claim, relative to the state directory.
    image: String,
    backup_disk: TempDir,
}

impl Fixture {
    fn new() -> Result<Self> {
        let backup_disk = tempfile::tempdir()?;
        let to = format!("--backup-to={}", backup_disk.path().join("repository").display());
        let retention = ["--backup-keep-last=2", "--backup-keep-daily=0", "--backup-keep-weekly=0"];
        let env = TestEnv::simulated(&[&[&to, "--backup-interval=0"], &retention[..]].concat())?;
        let kubectl = env.cluster("app", &[])?;
        let image = provision(&kubectl, "data")?;
        take(&kubectl, &snapshot("daily", "data"))?;
        Ok(Self { env, kubectl, image, backup_disk })
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.env.directory().join("state").join(relative)
    }

    fn back_up(&self) -> Result<String> {
        string(&admin_backup(&self.env, &["create"])?["id"])
    }

    fn expect_omission(&self, path: &str) -> Result<()> {
        expect_error(self.env.run(&["admin", "backup", "create"]), &format!("warning: the backup lacks {path}: "))
    }

    /// Returns the errors of one check of `doctor`, as JSON.
    fn errors(&self, check: &str) -> Result<String> {
        let report: Value = serde_json::from_str(&self.env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
        let findings = report["findings"].as_array().context("no findings")?;
        let errors = findings.iter().filter(|finding| finding["check"] == check && finding["severity"] == "error");
        Ok(errors.map(Value::to_string).collect())
    }

    fn wait_for_condition(&self, claim: &str) -> Result<()> {
        self.kubectl.wait(&["pvc", claim], "--for=condition=VolumeMissing")
    }
}

/// Binds a claim of 16 MiB, and returns the path of its image in the state directory.
fn provision(kubectl: &Kubectl, name: &str) -> Result<String> {
    kubectl.apply(&claim(name, "16Mi").to_string())?;
    let resource = format!("pvc/{name}");
    wait_for_capacity(kubectl, &resource, "16Mi")?;
    until("the end of the provisioning", WAIT_TIMEOUT, || {
        Ok(kubectl.output(&["events", "--for", &resource])?.contains("ProvisioningSucceeded"))
    })?;
    let handle = string(&kubectl.get(&resource)?["spec"]["volumeName"])?;
    Ok(format!("clusters/{}/volumes/{handle}.img", kubectl.logical_cluster()?))
}

#[test]
fn a_missing_volume_is_reported_and_not_created_again_until_its_loss_is_accepted() -> Result<()> {
    let fixture = Fixture::new()?;
    let Fixture { env, kubectl, image, .. } = &fixture;

    // A tenant's object is no evidence of a file.
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "typo"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "16Mi"}, "storageClassName": "static",
        "csi": {"driver": "disk.socialweb.computer", "volumeHandle": "pvc-typo"}}});
    let mut static_claim = claim("typo", "16Mi");
    static_claim["spec"]["storageClassName"] = "static".into();
    kubectl.apply(&format!("{volume}\n{static_claim}"))?;
    fixture.wait_for_condition("typo")?;
    fixture.back_up()?;

    fs::rename(fixture.path(image), fixture.path("moved"))?;
    ensure!(fixture.errors("files")?.contains(image), "doctor does not name the image");
    fixture.wait_for_condition("data")?;
    fixture.expect_omission(image)?;
    expect_error(env.run(&["admin", "backup", &file(env, "server.backup")]), &format!("lacks {image}"))?;
    expect_error(env.run(&["admin", "missing-files"]), image)?;
    expect_error(env.run(&["cluster", "fork", "app", "fork"]), "is missing on the host")?;
    expect_error(env.run(&["cluster", "export", "app", &file(env, "app.cluster")]), "is missing on the host")?;
    let clone = with_source(claim("clone", "16Mi"), "PersistentVolumeClaim", "data");
    kubectl.apply(&format!("{}\n{clone}\n{}", claim("data", "32Mi"), snapshot("late", "data")))?;
    wait_for_warning(kubectl, "pvc/clone", "waiting for the data of the source")?;
    wait_for_warning(kubectl, "volumesnapshot/late", "has no volume")?;
    ensure!(!fixture.path(image).exists(), "the image was created again");

    fs::rename(fixture.path("moved"), fixture.path(image))?;
    kubectl.run_ok(&["delete", "pvc/clone", "volumesnapshot/late"])?;
    kubectl.until("pvc/data", |claim| !claim["status"]["conditions"].to_string().contains("VolumeMissing"))?;

    // The owner accepts a loss by deleting the claim, and the operator with a command. A fork has records of its own.
    env.run(&["cluster", "fork", "app", "fork"])?;
    let forked_image = image.replace(&kubectl.logical_cluster()?, &env.kubectl("fork")?.logical_cluster()?);
    fs::remove_file(fixture.path(image))?;
    fs::remove_file(fixture.path(&forked_image))?;
    kubectl.run_ok(&["delete", "pvc/data"])?;
    until("the deletion of the volume", WAIT_TIMEOUT, || Ok(kubectl.names(&["pv"])? == ["persistentvolume/typo"]))?;
    let output = env.run(&["admin", "missing-files", "--forget"])?;
    assert_eq!(output.trim(), format!("forgot {forked_image}\nno file is missing"));
    fixture.back_up()?;
    fixture.env.teardown()
}

#[test]
fn a_truncated_volume_fails_doctor_and_can_be_restored_in_place() -> Result<()> {
    let fixture = Fixture::new()?;
    let Fixture { env, image, .. } = &fixture;
    let good = fixture.back_up()?;
    File::options().write(true).open(fixture.path(image))?.set_len(4096)?;
    fixture.kubectl.apply(&claim("data", "32Mi").to_string())?;
    wait_for_warning(&fixture.kubectl, "pvc/data", "image is truncated")?;
    fixture.expect_omission(image)?;
    ensure!(fixture.errors("files")?.contains("1 file(s) are truncated"), "doctor does not report the image");
    ensure!(fixture.errors("backups")?.contains("lacks 1 file(s)"), "doctor accepts the incomplete backup");
    expect_error(env.run(&["admin", "missing-files"]), &format!("{image} (truncated)"))?;

    env.run(&["cluster", "restore", "app", "--in-place", "--backup", &good])?;
    fixture.back_up()?;
    assert_eq!([fixture.errors("files")?, fixture.errors("backups")?], [""; 2]);
    fixture.env.teardown()
}

#[test]
fn doctor_and_the_lists_report_a_lost_pack_at_once() -> Result<()> {
    let fixture = Fixture::new()?;
    let env = &fixture.env;
    let repository = fixture.backup_disk.path().join("repository");
    let lost = fixture.back_up()?;
    assert_eq!(fixture.errors("backups")?, "");
    fs::remove_dir_all(repository.join("packs"))?;
    ensure!(fixture.errors("backups")?.contains("no backup of this server can be restored"), "doctor accepts the loss");
    ensure!(admin_backup(env, &["list"])?["restore"]["damaged"][&lost].is_string(), "the operator's list accepts it");
    ensure!(env.run(&["cluster", "backups", "app"])?.contains("Damaged"), "the cluster's list accepts it");

    let repaired = fixture.back_up()?;
    assert_eq!(fixture.errors("backups")?, "");
    env.stop()?;
    let config = file(env, "gateway.toml");
    fs::write(&config, format!("backup-to = '{}'\nmax-local-nodes = 0\n", repository.display()))?;
    expect_error(env.run(&["doctor", "--config-file", &config]), &format!("a restore gives {repaired}"))?;
    fixture.env.discard()
}

#[test]
fn an_absent_repository_is_an_error_until_the_operator_starts_a_new_one() -> Result<()> {
    let fixture = Fixture::new()?;
    let env = &fixture.env;
    let first = fixture.back_up()?;
    let repository = fixture.backup_disk.path().join("repository");
    fs::rename(&repository, fixture.backup_disk.path().join("moved"))?;

    let absence =
        format!("there is no repository at {}, although this server took the backup {first}", repository.display());
    ensure!(fixture.errors("backups")?.contains(&absence), "doctor does not report the absence");
    for command in ["create", "list", "usage", "verify"] {
        expect_error(env.run(&["admin", "backup", command]), &absence)?;
    }
    expect_error(env.run(&["cluster", "backups"]), &absence)?;
    ensure!(!repository.exists(), "a new repository was started");

    let second = string(&admin_backup(env, &["create", "--new-repository"])?["id"])?;
    assert_eq!(backup_ids(env)?, [second]);
    assert_eq!(fixture.errors("backups")?, "");
    fs::remove_dir_all(repository.join("backups"))?;
    ensure!(fixture.errors("backups")?.contains("is no longer in"), "doctor does not miss the last backup");
    fixture.env.teardown()
}

#[test]
fn a_backup_needs_no_space_for_a_copy_of_a_volume() -> Result<()> {
    if !crate::confinement::is_root() {
        test_support::skip!("needs root, because it mounts a small file system");
    }
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let from = format!("--from={}", repository.path().display());
    let disk;
    let env = TestEnv::simulated(&[&to, "--backup-interval=0"])?;
    env.stop()?;
    disk = SmallDisk::mount(&env, 512)?;
    env.start()?;
    let kubectl = env.cluster("app", &[])?;
    let image = provision(&kubectl, "data")?;
    File::options().write(true).open(disk.0.join(&image))?.write_all_at(&vec![1; 6 << 20], 9 << 20)?;
    start(&kubectl, &pod("app", "data"))?;
    shell(&kubectl, "app", "echo row >/data/row")?;
    // The server leaves 128 MiB free, and the rest is less than the volume's data.
    let free_mib = 128 + 4;
    disk.wait_for_reserve(true)?;
    disk.fill(free_mib)?;

    let expect_restored_volume = || {
        let (restored, _) = restore_server(&env, &[&from])?;
        let content = fs::read(restored.directory().join("state").join(&image))?;
        ensure!(content == fs::read(disk.0.join(&image))?, "the volume differs");
        restored.discard()
    };
    admin_backup(&env, &["create"])?;
    expect_restored_volume()?;
    env.run(&["cluster", "stop", "app"])?;
    env.wait_for_no_machines()?;
    disk.wait_for_reserve(false)?;
    disk.fill(free_mib)?;
    admin_backup(&env, &["create"])?;
    expect_restored_volume()?;
    env.teardown()
}

#[test]
fn a_clone_leaves_free_space_on_the_disk_of_the_volumes() -> Result<()> {
    if !crate::confinement::is_root() {
        test_support::skip!("needs root, because it mounts a small file system");
    }
    let env = TestEnv::simulated(&[])?;
    let clusters = env.directory().join("state/clusters");
    fs::create_dir_all(&clusters)?;
    let _disk = SmallDisk::mount_at(clusters, 128 + 24)?;
    let kubectl = env.cluster("app", &[])?;
    let image = env.directory().join("state").join(provision(&kubectl, "data")?);
    File::options().write(true).open(image)?.write_all_at(&vec![1; 16 << 20], 0)?;
    kubectl.apply(&with_source(claim("clone", "16Mi"), "PersistentVolumeClaim", "data").to_string())?;
    wait_for_warning(&kubectl, "pvc/clone", "too little free space")?;
    let findings = env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
    ensure!(findings.contains("of 152 MiB are free"), "{findings}");
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn without_the_disk_no_backup_is_complete_and_no_good_one_expires() -> Result<()> {
        let fixture = Fixture::new()?;
        let Fixture { env, kubectl, image, .. } = &fixture;
        let good = [fixture.back_up()?, fixture.back_up()?];
        env.stop()?;
        fs::rename(fixture.path("clusters"), fixture.path("disk"))?;
        fs::create_dir(fixture.path("clusters"))?;
        env.start()?;

        fixture.wait_for_condition("data")?;
        fixture.expect_omission("clusters")?;
        fixture.expect_omission(image)?;
        fixture.expect_omission(image)?;
        let kept = backup_ids(env)?;
        ensure!(kept.len() == 4 && kept[..2] == good, "kept {kept:?} after {good:?}");
        assert_eq!(admin_backup(env, &["verify"])?["incomplete"], json!(kept[2..]));
        let errors = fixture.errors("files")?;
        ensure!(errors.contains("mount the disk") && errors.contains("2 file(s) are missing"), "{errors}");

        let from = format!("--from={}", fixture.backup_disk.path().join("repository").display());
        let key = format!("--encryption-key-file={}", file(env, "state/encryption.key"));
        let copy = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
        expect_error(
            copy.run(&["admin", "restore", "--replace", &from, &key]),
            &format!("Pass `--backup {}`", good[1]),
        )?;
        let verify = |backup: &str| copy.run(&["admin", "restore", &from, &key, "--verify-only", "--backup", backup]);
        verify(&good[1])?;
        expect_error(verify("latest"), "the backup lacks")?;
        copy.run(&["admin", "restore", "--replace", &from, &key, "--backup=latest"])?;
        copy.discard()?;

        // The mount would hide a new volume, and bring a deleted one back.
        kubectl.apply(&claim("more", "16Mi").to_string())?;
        wait_for_warning(kubectl, "pvc/more", "is not mounted")?;
        expect_error(env.run(&["cluster", "fork", "app", "fork"]), "is not mounted")?;
        let volume = format!("pv/{}", string(&kubectl.get("pvc/data")?["spec"]["volumeName"])?);
        kubectl.run_ok(&["delete", "pvc/data"])?;
        wait_for_warning(kubectl, &volume, "is not mounted")?;

        env.stop()?;
        fs::remove_dir(fixture.path("clusters")).context("the server has written to the mount point")?;
        fs::rename(fixture.path("disk"), fixture.path("clusters"))?;
        env.start()?;
        wait_for_capacity(kubectl, "pvc/more", "16Mi")?;
        until("the deletion of the image", WAIT_TIMEOUT, || Ok(!fixture.path(image).exists()))?;
        fixture.back_up()?;
        assert_eq!(fixture.errors("files")?, "");
        fixture.env.teardown()
    }
}
