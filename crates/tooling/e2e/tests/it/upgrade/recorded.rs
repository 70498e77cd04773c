//! The state directory, the backups and the export of each release in `fixtures/releases` open.

use super::backups_47379f5f::check_cluster;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Mode, TestEnv};
use serde_json::json;
use std::fs;
use std::path::Path;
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

fn check_release(archive: &Path) -> Result<()> {
    let env = stopped_env()?;
    ensure!(Command::new("tar").arg("-xof").arg(archive).arg("-C").arg(env.directory()).status()?.success());
    let path = |name: &str| env.directory().join(name).display().to_string();
    let key = path("state/encryption.key");
    for source in [path("server.backup"), format!("--from={}", path("repository"))] {
        let restored = stopped_env()?;
        restored.run(&["admin", "restore", &source, "--encryption-key-file", &key])?;
        fs::copy(&key, restored.directory().join("state/encryption.key"))?;
        restored.start()?;
        check_and_delete(&restored, "shop")?;
        restored.teardown()?;
    }
    env.start()?;
    check_and_delete(&env, "shop")?;
    env.run(&["cluster", "import", &path("shop.cluster"), "copy"])?;
    check_and_delete(&env, "copy")?;
    env.teardown()
}

#[test]
fn the_state_the_backups_and_the_export_of_each_release_open() -> Result<()> {
    let mut checked = 0;
    for entry in fs::read_dir(FIXTURES)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "xz") {
            check_release(&path).with_context(|| path.display().to_string())?;
            checked += 1;
        }
    }
    ensure!(checked > 0, "{FIXTURES} has no release");
    Ok(())
}
