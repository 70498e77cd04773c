//! The state directory, the backups and the export of each release in `fixtures/releases` open.

mod accounts;

use super::backups_47379f5f::{check_cluster, read_volume_file};
use accounts::Recording;
pub(super) use accounts::launcher_at;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Mode, TestEnv};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/fixtures/releases");

fn stopped_env() -> Result<TestEnv> {
    let mut env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
    env.set_mode(Mode::InProcess)?;
    Ok(env)
}

/// Checks everything that `record.sh` has written into the cluster, and deletes it to release its node.
fn check_and_delete(env: &TestEnv, name: &str) -> Result<()> {
    check_cluster(env, name, &["first", "second"])?;
    let cluster = env.root_kubectl().get(&format!("cluster/{name}"))?;
    assert_eq!(cluster["spec"]["sleep"]["mode"], "suspend");
    assert_eq!(cluster["spec"]["sleep"]["exemptPaths"], json!(["/healthz"]));
    let app = env.run(&["app", "get", "web", "--cluster", name])?;
    ensure!(app.contains("registry.test/web:1"), "{app}");
    let template = "-o=go-template={{.data.TOKEN | base64decode}}";
    assert_eq!(env.kubectl(name)?.output(&["get", "secret/web-env", template])?, "fixture-only");
    env.run(&["cluster", "delete", name])?;
    env.wait_for_no_machines()
}

/// Unpacks an archive into the directory of a new environment.
fn unpack(archive: &Path) -> Result<TestEnv> {
    let env = stopped_env()?;
    unpack_into(archive, env.directory())?;
    Ok(env)
}

pub(super) fn unpack_into(archive: &Path, directory: &Path) -> Result<()> {
    ensure!(Command::new("tar").arg("-xof").arg(archive).arg("-C").arg(directory).status()?.success());
    Ok(())
}

/// Restores a backup of an unpacked archive into a new environment. `source` has the arguments that select it.
fn restore(unpacked: &Path, source: &[&str]) -> Result<TestEnv> {
    let key = unpacked.join("state/encryption.key");
    let key_flag = format!("--encryption-key-file={}", key.display());
    let restored = stopped_env()?;
    restored.run(&[&["admin", "restore", "--replace", key_flag.as_str()], source].concat())?;
    fs::copy(&key, restored.directory().join("state/encryption.key"))?;
    Ok(restored)
}

/// Starts the server, and checks its accounts if the release has recorded any.
fn start(env: TestEnv, recording: Option<&Recording>) -> Result<TestEnv> {
    if let Some(recording) = recording {
        return recording.start_and_check(env);
    }
    env.start()?;
    Ok(env)
}

fn check_release(archive: &Path) -> Result<()> {
    let env = unpack(archive)?;
    let unpacked = env.directory().to_owned();
    let path = |name: &str| unpacked.join(name).display().to_string();
    let recording = Recording::open(&unpacked)?;
    for source in [path("server.backup"), format!("--from={}", path("repository"))] {
        let restored = start(restore(&unpacked, &[&source])?, recording.as_ref()).with_context(|| source.clone())?;
        check_and_delete(&restored, "shop")?;
        restored.teardown()?;
    }
    let env = start(env, recording.as_ref())?;
    check_and_delete(&env, "shop")?;
    env.run(&["cluster", "import", &path("shop.cluster"), "copy"])?;
    check_and_delete(&env, "copy")?;
    drop(recording);
    env.teardown()
}

/// Returns whether the cluster `shop` has the ConfigMap `third`, and whether its volume has that file.
fn has_third_step(env: &TestEnv) -> Result<[bool; 2]> {
    let kubectl = env.kubectl("shop")?;
    let has_object = kubectl.names(&["configmaps"])?.contains(&"configmap/third".to_owned());
    Ok([has_object, read_volume_file(env, &kubectl, "third")? == b"third"])
}

/// Checks that the recorded moment has the writes that followed the full backup. Returns false if there is no moment.
fn check_moment(archive: &Path) -> Result<bool> {
    let unpacked = unpack(archive)?;
    let Some(recording) = Recording::open(unpacked.directory())? else {
        unpacked.discard()?;
        return Ok(false);
    };
    let from = format!("--from={}", unpacked.directory().join("repository").display());
    let full_backup = format!("--backup={}", recording.values.backup);
    let moment = format!("--at={}", recording.values.moment);
    for (selection, is_moment) in [(full_backup, false), (moment, true)] {
        let restored = restore(unpacked.directory(), &[&from, &selection])?;
        let restored = recording.start_and_check(restored).with_context(|| selection.clone())?;
        assert_eq!(has_third_step(&restored)?, [is_moment; 2], "{selection}");
        check_and_delete(&restored, "shop")?;
        restored.teardown()?;
    }
    drop(recording);
    unpacked.discard()?;
    Ok(true)
}

/// Lists the archives, oldest release first.
pub(super) fn archives(directory: &str) -> Result<Vec<PathBuf>> {
    let mut archives = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "xz") {
            archives.push(path);
        }
    }
    ensure!(!archives.is_empty(), "{directory} has no release");
    archives.sort_by_key(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        Vec::from_iter(name.split('.').map_while(|number| number.parse::<u32>().ok()))
    });
    Ok(archives)
}

#[test]
fn the_state_the_backups_and_the_export_of_the_last_release_open() -> Result<()> {
    check_release(&archives(FIXTURES)?.pop().unwrap())
}

#[test]
fn a_moment_of_the_last_release_has_the_writes_after_its_full_backup() -> Result<()> {
    ensure!(check_moment(&archives(FIXTURES)?.pop().unwrap())?, "the last release has no continuous backup");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn the_state_the_backups_the_export_and_the_moment_of_each_earlier_release_open() -> Result<()> {
        for archive in archives(FIXTURES)?.iter().rev().skip(1) {
            check_release(archive).with_context(|| archive.display().to_string())?;
            check_moment(archive).with_context(|| archive.display().to_string())?;
        }
        Ok(())
    }
}
