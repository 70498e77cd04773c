//! Encryption at rest: migration of a 0.1.0 state directory, key rotation, and unusable key files.

use anyhow::{Context, Result, bail, ensure};
use e2e::{Artifacts, Mode, TestEnv};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

const OLD_STATE: &[u8] = include_bytes!("fixtures/state-0.1.0/state.tar.xz");
const OLD_OBJECTS: &str = include_str!("fixtures/state-0.1.0/objects.jsonl");

/// Secret values that the unencrypted store of the fixture contains.
const OLD_SECRETS: [&str; 4] = [
    // The value of a Secret, and the start of a ServiceAccount token, in base64.
    "Zml4dHVyZS1vbmx5",
    "ZXlKaGJHY2",
    // Private keys: the PEM marker, and the start of PKCS #8 for P-256 in base64.
    "PRIVATE KEY",
    "MIGHAgEA",
];
const PASSWORD: &str = "new-password";
const PASSWORD_BASE64: &str = "bmV3LXBhc3N3b3Jk";
/// Bytes that occur in every DER-encoded PKCS #8 key for P-256.
const BINARY_KEY_MARKER: &str = "\x30\x6b\x02\x01\x01\x04\x20";

fn store_files(env: &TestEnv) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(env.directory().join("state/store"))? {
        let path = entry?.path();
        files.insert(path.clone(), fs::read(path)?);
    }
    Ok(files)
}

/// Returns the secrets that appear in the store's files or in the server's log.
fn readable_secrets(env: &TestEnv) -> Result<Vec<&'static str>> {
    let mut files: Vec<_> = store_files(env)?.into_values().collect();
    files.push(fs::read(env.directory().join("serve.log"))?);
    let text = String::from_utf8_lossy(&files.concat()).into_owned();
    let secrets = OLD_SECRETS.into_iter().chain(["fixture-only", PASSWORD, PASSWORD_BASE64, BINARY_KEY_MARKER]);
    Ok(secrets.filter(|secret| text.contains(secret)).collect())
}

fn check_no_readable_secrets(env: &TestEnv) -> Result<()> {
    let found = readable_secrets(env)?;
    ensure!(found.is_empty(), "readable on disk: {found:?}");
    Ok(())
}

/// Creates a Secret with `kubectl apply`, which also copies the plain password into an annotation.
fn apply_secret(env: &TestEnv, cluster: &str) -> Result<()> {
    let manifest = format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: new}}\nstringData: {{value: {PASSWORD}}}");
    env.kubectl(cluster)?.apply(&manifest)
}

fn check_old_secrets(env: &TestEnv) -> Result<()> {
    for line in OLD_OBJECTS.lines() {
        let entry: Value = serde_json::from_str(line)?;
        let recorded = &entry["object"];
        if recorded["kind"] == "Secret" && entry["cluster"] == "custom" {
            let name = recorded["metadata"]["name"].as_str().context("a Secret has no name")?;
            let actual = env.kubectl("custom")?.get(&format!("secret/{name}"))?;
            ensure!(actual == *recorded, "recorded: {recorded}\nactual:   {actual}");
        }
    }
    Ok(())
}

fn expect_error(env: &TestEnv, arguments: &[&str], expected: &str) -> Result<()> {
    match env.run(arguments) {
        Err(error) if error.to_string().contains(expected) => Ok(()),
        other => bail!("expected the error {expected:?}, got {other:?}"),
    }
}

#[test]
fn an_old_store_is_encrypted_and_its_key_is_rotated() -> Result<()> {
    // The fixture's port may be in use, so pick a free one. Debug logging gives secrets more chances to leak.
    let env = TestEnv::with_mode(Mode::ChildProcess, &["--listen", "127.0.0.1:0", "--log", "debug"])?;
    let run_key_command = |arguments: &[&str]| -> Result<Value> {
        Ok(serde_json::from_str(&env.run(&[&["admin", "key", "-o", "json"], arguments].concat())?)?)
    };
    // Replace the state directory with the fixture, which has the clusters `custom`, `empty` and `shop`.
    env.crash();
    fs::remove_dir_all(env.directory().join("state"))?;
    fs::write(env.directory().join("state.tar.xz"), OLD_STATE)?;
    ensure!(
        Command::new("tar").args(["-xof", "state.tar.xz"]).current_dir(env.directory()).status()?.success(),
        "cannot unpack the fixture"
    );
    ensure!(readable_secrets(&env)?.starts_with(&OLD_SECRETS), "the search does not find the unencrypted secrets");
    ensure!(run_key_command(&["status"])?["encrypted"] == false, "the fixture is reported as encrypted");

    env.start()?;
    // This test does not need the node that `shop` would start.
    env.run(&["cluster", "delete", "shop"])?;
    env.wait_for_no_machines()?;
    check_old_secrets(&env)?;
    let built_in_role = env.kubectl("empty")?.get("clusterrole/cluster-admin")?;
    let old_key_id =
        run_key_command(&["status"])?["keys"][0]["id"].as_str().context("no key was generated")?.to_owned();
    expect_error(&env, &["admin", "key", "rotate"], "Stop the running server")?;
    expect_error(&env, &["admin", "key", "retire", &old_key_id], "rotate the key first")?;
    apply_secret(&env, "empty")?;
    env.crash();
    check_no_readable_secrets(&env)?;

    let rotated = run_key_command(&["rotate"])?;
    ensure!(
        rotated["keys"][0]["state"] == "unused" && rotated["keys"][1]["state"] == "active",
        "wrong key states after the rotation: {rotated}"
    );
    ensure!(run_key_command(&["retire", &old_key_id])?["keys"][0] == rotated["keys"][1], "the old key was not retired");
    env.start()?;
    check_old_secrets(&env)?;
    let kubectl = env.kubectl("empty")?;
    ensure!(kubectl.get("secret/new")?["data"]["value"] == PASSWORD_BASE64, "the rotation changed a Secret");
    ensure!(kubectl.get("clusterrole/cluster-admin")? == built_in_role, "the rotation changed a built-in object");
    check_no_readable_secrets(&env)?;
    env.teardown()
}

#[test]
fn the_server_starts_only_with_its_external_key_file() -> Result<()> {
    let (artifacts, key_dir) = (Artifacts::from_environment()?, tempfile::tempdir()?);
    let [correct_key_file, wrong_key_file] =
        ["right", "wrong"].map(|name| key_dir.path().join(name).display().to_string());
    for file in [&correct_key_file, &wrong_key_file] {
        ensure!(
            Command::new(&artifacts.program).args(["admin", "key", "generate", file]).output()?.status.success(),
            "cannot generate {file}"
        );
    }
    // No node starts, so `--no-prepare` skips building the guest image.
    let env = TestEnv::new(artifacts, &["--no-prepare", "--encryption-key-file", &correct_key_file])?;
    let kubectl = env.cluster("demo", &[])?;
    apply_secret(&env, "demo")?;
    env.crash();
    check_no_readable_secrets(&env)?;

    let files_before = store_files(&env)?;
    expect_error(&env, &["admin", "key", "generate", &correct_key_file], "already exists")?;
    expect_error(&env, &["serve", "--no-prepare"], "encryption.key does not exist")?;
    let serve_with_wrong_key = ["serve", "--no-prepare", "--encryption-key-file", &wrong_key_file];
    expect_error(&env, &serve_with_wrong_key, "contains only")?;
    fs::write(&wrong_key_file, "not a key")?;
    expect_error(&env, &serve_with_wrong_key, "line 1 is not base64")?;
    fs::set_permissions(&wrong_key_file, Permissions::from_mode(0o644))?;
    expect_error(&env, &serve_with_wrong_key, "chmod 600")?;
    ensure!(store_files(&env)? == files_before, "a rejected start changed the store");
    ensure!(!env.directory().join("state/encryption.key").exists(), "a default key file was generated");

    env.start()?;
    ensure!(kubectl.get("secret/new")?["data"]["value"] == PASSWORD_BASE64, "the Secret changed across the restart");
    env.teardown()
}
