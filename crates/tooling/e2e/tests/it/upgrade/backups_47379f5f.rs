//! The backups that release 0.1.2 wrote restore, and a server continues in their repository.
//! `fixtures/backups-47379f5f/README.md` describes their contents.

use crate::copies::continuous::wait_for_backup;
use crate::copies::restores::run_json;
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Kubectl, Mode, TestEnv};
use std::fs;
use std::process::Command;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/fixtures/backups-47379f5f/backups.tar.xz");
const BACKUPS: [&str; 2] = ["20261230-045811-867-33b46a79", "20261230-045812-790-33b46a79"];

/// Returns the content of a file in the volume `data`, which is empty if the file is missing.
pub(super) fn read_volume_file(env: &TestEnv, kubectl: &Kubectl, name: &str) -> Result<Vec<u8>> {
    let volume = string(&kubectl.get("pvc/data")?["spec"]["volumeName"])?;
    let image = env.directory().join(format!("state/clusters/{}/volumes/{volume}.img", kubectl.logical_cluster()?));
    let debugfs = os_linux::ext4::mke2fs()?.with_file_name("debugfs");
    Ok(Command::new(debugfs).args(["-R", &format!("cat {name}")]).arg(image).output()?.stdout)
}

/// Checks the objects, the vault and the volume of a cluster that has had these steps.
pub(super) fn check_cluster(env: &TestEnv, name: &str, steps: &[&str]) -> Result<()> {
    let kubectl = env.kubectl(name)?;
    for step in ["first", "second"] {
        let has_object = kubectl.run(&["get", "configmap", step])?.status.success();
        let has_file = read_volume_file(env, &kubectl, step)? == step.as_bytes();
        assert_eq!([has_object, has_file], [steps.contains(&step); 2], "{step} in {name}");
    }
    assert_eq!(env.run(&["secret", "get", name, "db", "--key=password"])?, *steps.last().context("no step")?);
    Ok(())
}

#[test]
fn the_backups_restore_and_their_server_continues_in_the_repository() -> Result<()> {
    let mut env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
    ensure!(Command::new("tar").args(["-xof", ARCHIVE, "-C"]).arg(env.directory()).status()?.success());
    let repository = env.directory().join("repository");
    let key = env.directory().join("state/encryption.key");
    let file = env.directory().join("server.backup").display().to_string();
    let from = format!("--from={}", repository.display());
    let check_restore = |source: &[&str], steps: &[&str]| {
        let mut restored = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
        restored.set_mode(Mode::InProcess)?;
        restored.run(
            &[&["admin", "restore", "--replace", &format!("--encryption-key-file={}", key.display())], source].concat(),
        )?;
        fs::copy(&key, restored.directory().join("state/encryption.key"))?;
        restored.start()?;
        check_cluster(&restored, "shop", steps)?;
        restored.teardown()
    };
    check_restore(&[&file], &["first", "second"])?;
    check_restore(&[&from, "--backup", BACKUPS[0]], &["first"])?;

    env.set_flags(&[&format!("--backup-to={}", repository.display()), "--backup-interval=0", "--backup-continuous"]);
    env.set_mode(Mode::InProcess)?;
    env.start()?;
    let time = wait_for_backup(&env)?;
    let new_backup = run_json(&env, &["admin", "backup", "create"])?;
    ensure!(BACKUPS[1].ends_with(&string(&new_backup["server"])?), "the server has another ID: {new_backup}");
    assert_eq!(fs::read_dir(repository.join("packs"))?.count(), 2, "the old chunks were uploaded again");
    assert_eq!(run_json(&env, &["admin", "backup", "verify"])?["intact"].as_array().map(Vec::len), Some(3));
    assert_eq!(fs::read_dir(repository.join("format"))?.count(), 1);
    check_restore(&[&from, &format!("--at={time}")], &["first", "second"])?;
    env.run(&["cluster", "restore", "shop", "--in-place", "--backup", BACKUPS[0]])?;
    check_cluster(&env, "shop", &["first"])?;
    env.teardown()
}
