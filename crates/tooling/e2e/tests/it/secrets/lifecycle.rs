//! A vault follows its cluster through stop, hibernation, fork, export, import, backup and deletion.

use super::PASSWORD;
use anyhow::{Context, Result, ensure};
use backup::archive::{Kind, Reader, Record, Writer};
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs::{self, File};

fn run(env: &TestEnv, line: &str) -> Result<String> {
    env.run(&line.split_whitespace().collect::<Vec<_>>())
}

fn file(env: &TestEnv, name: &str) -> String {
    env.directory().join(name).display().to_string()
}

fn records(mut reader: Reader<File>) -> Result<Vec<Record>> {
    Ok(std::iter::from_fn(|| reader.next_record().transpose()).collect::<Result<_, _>>()?)
}

/// Counts the secrets of all clusters in the store, including any that no cluster owns. They are read from a backup.
pub(super) fn stored_secrets(env: &TestEnv) -> Result<usize> {
    let path = file(env, "count.backup");
    env.run(&["admin", "backup", &path])?;
    let mut reader = Reader::open(File::open(&path)?)?;
    fs::remove_file(path)?;
    reader.decrypt_with(&vault::read_key_file(&env.directory().join("state/encryption.key"), None)?)?;
    let is_secret =
        |record: &Record| matches!(record, Record::Entry(entry) if entry.key.starts_with(b"vault/clusters/"));
    Ok(records(reader)?.into_iter().filter(is_secret).count())
}

/// Returns the history of the secret `db`, and its first version.
fn content(env: &TestEnv, cluster: &str) -> Result<[String; 2]> {
    Ok([
        run(env, &format!("secret history {cluster} db -o json"))?,
        run(env, &format!("secret get {cluster} db --version 1 --key password"))?,
    ])
}

/// Imports variants of an export whose last record is its only secret. Each must fail.
fn import_invalid_vaults(env: &TestEnv, export: &str) -> Result<()> {
    let valid = records(Reader::open(File::open(export)?)?)?;
    let Some(Record::Entry(secret)) = valid.last() else { anyhow::bail!("the export does not end with a secret") };
    let with = |key: &str, length: usize| {
        Record::Entry(store::Entry {
            key: key.to_owned().into(),
            value: secret.value.slice(..length),
            ..secret.clone()
        })
    };
    let length = secret.value.len();
    for (extra, expected) in [
        (vec![with("vault/../other/db", length)], "invalid secret path"),
        (vec![with("pki/ca", length)], "out of place"),
        (vec![with("vault/db", length)], "already exists"),
        (vec![with("vault/truncated", length - 1)], "is damaged"),
        ((0..256).map(|number| with(&format!("vault/{number}"), length)).collect(), "at most 256 secrets"),
    ] {
        let path = file(env, "invalid.cluster");
        let mut writer = Writer::new(File::create(&path)?, Kind::Cluster, None)?;
        valid.iter().chain(&extra).try_for_each(|record| writer.write(record))?;
        writer.finish()?;
        let error = env.run(&["cluster", "import", &path, "invalid"]).err().context("the import succeeded")?;
        ensure!(error.to_string().contains(expected), "expected {expected:?}: {error}");
    }
    Ok(())
}

#[test]
fn copies_have_the_vault_and_a_deletion_removes_it() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    run(&env, "cluster create source")?;
    run(&env, &format!("secret put source db --from-literal password={PASSWORD}"))?;
    run(&env, "cluster stop source")?;
    run(&env, "secret put source db --from-literal password=second")?;
    run(&env, "secret delete source db")?;
    let original = content(&env, "source")?;
    assert_eq!(original[1], PASSWORD);

    let export = file(&env, "source.cluster");
    run(&env, "cluster fork source fork")?;
    run(&env, &format!("cluster export source {export}"))?;
    run(&env, &format!("cluster import {export} imported"))?;
    assert_eq!(content(&env, "fork")?, original);
    assert_eq!(content(&env, "imported")?, original);
    run(&env, "secret destroy fork db --version 1")?;
    assert_eq!(content(&env, "source")?, original);
    import_invalid_vaults(&env, &export)?;
    assert_eq!(stored_secrets(&env)?, 3);

    let (backup, key) = (file(&env, "server.backup"), file(&env, "state/encryption.key"));
    run(&env, &format!("admin backup {backup}"))?;
    let key_flag = format!("--encryption-key-file={key}");
    let mut restored = TestEnv::without_server(Artifacts::from_environment()?, &[&key_flag])?;
    restored.set_mode(Mode::InProcess)?;
    restored.run(&["admin", "restore", "--replace", &backup, &key_flag])?;
    restored.start()?;
    assert_eq!(content(&restored, "source")?, original);
    restored.teardown()?;

    // The restarted server completes the deletion, at whichever step the crash has interrupted it.
    run(&env, "cluster delete source --no-wait")?;
    env.crash();
    env.start()?;
    until("the deletion", WAIT_TIMEOUT, || Ok(!run(&env, "cluster list")?.contains("source")))?;
    assert_eq!(stored_secrets(&env)?, 2);
    run(&env, "cluster create source")?;
    assert_eq!(run(&env, "secret list source")?, "no secrets\n");
    assert_eq!(content(&env, "imported")?, original);
    env.teardown()
}

#[test]
fn the_vault_of_a_hibernated_cluster_is_usable() -> Result<()> {
    let env = TestEnv::simulated(&["--hibernate-after=1"])?;
    // An empty cluster never gets the condition.
    env.cluster("idle", &[])?.run_ok(&["create", "configmap", "settings"])?;
    let is_hibernated = || {
        let cluster: Value = serde_json::from_str(&run(&env, "cluster get idle -o json")?)?;
        let mut conditions = cluster["status"]["conditions"].as_array().into_iter().flatten();
        Ok(conditions.any(|condition| condition["type"] == "Hibernated" && condition["status"] == "True"))
    };
    until("hibernation", WAIT_TIMEOUT, is_hibernated)?;
    run(&env, &format!("secret put idle db --from-literal password={PASSWORD}"))?;
    assert_eq!(run(&env, "secret get idle db --key password")?, PASSWORD);
    until("hibernation after the write", WAIT_TIMEOUT, is_hibernated)?;
    env.teardown()
}
