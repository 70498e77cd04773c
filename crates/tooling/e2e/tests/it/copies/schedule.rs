//! A server backs itself up on a schedule and repairs its repository, and its copies leave its backups alone.

mod extended;

use super::{expect_error, file};
use crate::renting::open_vault;
use crate::volumes::claim;
use anyhow::{Context, Result, ensure};
use e2e::gateway::block_on;
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use vault::{Expected, Vault};

/// Stands for the ACME account in the vault.
const ACME_SECRET: &str = "certificates/account";

/// Runs a subcommand of `admin backup`, and returns its JSON output.
pub(super) fn admin_backup(env: &TestEnv, arguments: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&env.run(&[&["admin", "backup"], arguments, &["-o=json"]].concat())?)?)
}

/// Lists the IDs of the backups, oldest first.
pub(super) fn backup_ids(env: &TestEnv) -> Result<Vec<String>> {
    let listing = admin_backup(env, &["list"])?;
    let backups = listing["backups"].as_array().context("no backups")?;
    Ok(backups.iter().filter_map(|backup| backup["id"].as_str()).map(str::to_owned).collect())
}

fn wait_for_metric(env: &TestEnv, series: &str, is_expected: fn(f64) -> bool) -> Result<()> {
    crate::metrics::wait_for(&env.root_kubectl(), &format!("socialweb_backup_{series}"), is_expected)
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// Returns the only file in `directory` apart from `known`.
fn only_file(directory: &Path, known: &[PathBuf]) -> Result<PathBuf> {
    let mut files = files(directory)?;
    files.retain(|file| !known.contains(file));
    ensure!(files.len() == 1, "expected one file, found {files:?}");
    Ok(files[0].clone())
}

#[test]
fn a_rotation_starts_a_backup_and_a_failed_backup_still_prunes() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let env = TestEnv::with_mode(Mode::ChildProcess, &[&to])?;
    wait_for_metric(&env, "last_success_timestamp_seconds", |time| time > 0.0)?;
    // This request waits for the pruning, so that the crash leaves no lock.
    admin_backup(&env, &["verify"])?;
    env.crash();
    env.run(&["admin", "key", "rotate"])?;
    env.start()?;
    until("a backup with the new key", WAIT_TIMEOUT, || Ok(backup_ids(&env)?.len() == 2))?;

    admin_backup(&env, &["delete", &backup_ids(&env)?[0]])?;
    fs::File::open(only_file(&repository.path().join("expired"), &[])?)?.set_modified(SystemTime::UNIX_EPOCH)?;
    let clusters = env.directory().join("state/clusters");
    if clusters.exists() {
        fs::remove_dir_all(&clusters)?;
    }
    fs::write(&clusters, "")?;
    expect_error(env.run(&["admin", "backup", "create"]), "Not a directory")?;
    fs::remove_file(clusters)?;
    only_file(&repository.path().join("backups"), &[]).context("the expired backup was not deleted")?;
    env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn scheduled_backups_are_retried_verified_and_repaired_and_copies_do_not_prune_them() -> Result<()> {
        let storage = tempfile::tempdir()?;
        let repository = storage.path().join("disk/backups");
        let (to, from) = (format!("--backup-to={}", repository.display()), format!("--from={}", repository.display()));
        let flags = ["--backup-keep-last=1", "--backup-keep-daily=0", "--backup-keep-weekly=0", &to];
        let image = format!("--image={}", Artifacts::from_environment()?.image.display());
        let mut env =
            TestEnv::with_mode(Mode::ChildProcess, &[&flags[..], &["--backup-interval=1s", &image]].concat())?;
        wait_for_metric(&env, r#"failures_total{operation="backup"}"#, |failures| failures >= 2.0)?;
        expect_error(env.run(&["doctor"]), "the last backup failed: cannot create")?;
        fs::create_dir(storage.path().join("disk"))?;
        wait_for_metric(&env, "last_success_timestamp_seconds", |time| time > 0.0)?;
        let first = backup_ids(&env)?;
        until("a backup to replace the first", WAIT_TIMEOUT, || Ok(!backup_ids(&env)?.contains(&first[0])))?;

        env.crash();
        // The crash may have left the lock of a pruning, which would delay the next backup by its lifetime.
        files(&repository.join("locks"))?.iter().try_for_each(fs::remove_file)?;
        block_on(open_vault(&env.directory().join("state"))?.put(ACME_SECRET, b"key", Expected::Absent))?;
        env.set_flags(&[&to]);
        env.start()?;
        wait_for_metric(&env, "last_success_timestamp_seconds", |time| time > 0.0)?;
        let kubectl = env.cluster("app", &[])?;
        kubectl.apply(&claim("data", "16Mi").to_string())?;
        kubectl.until("pvc/data", |claim| claim["status"]["phase"] == "Bound")?;
        wait_for_metric(&env, "uploaded_bytes_total", |bytes| bytes == 0.0).context("the restart started a backup")?;
        let cluster = env.root_kubectl().get("cluster/app")?;
        let volumes = format!("clusters/{}/volumes", cluster["status"]["logicalCluster"].as_str().context("no name")?);
        let volume = only_file(&env.directory().join("state").join(&volumes), &[])?;
        fs::File::options().write(true).open(&volume)?.write_all_at(b"a row", 8 << 20)?;
        let packs_of_images = files(&repository.join("packs"))?;
        let id = admin_backup(&env, &["create"])?["id"].as_str().context("no ID")?.to_owned();

        // Another host can still restore the rest of a damaged backup.
        let pack = only_file(&repository.join("packs"), &packs_of_images)?;
        fs::write(&pack, "damaged")?;
        let key = format!("--encryption-key-file={}", file(&env, "state/encryption.key"));
        let copy_flags = [&flags[..], &[&key]].concat();
        let mut copy = TestEnv::without_server(Artifacts::from_environment()?, &copy_flags)?;
        copy.set_mode(Mode::InProcess)?;
        expect_error(copy.run(&["admin", "backup", "list", &from]), "--encryption-key-file")?;
        expect_error(copy.run(&["admin", "restore", "--replace", &from, &key]), "--skip-damaged")?;
        expect_error(
            copy.run(&["admin", "restore", "--replace", &format!("{from}-typo"), &key]),
            "the repository has no backups",
        )?;
        expect_error(
            copy.run(&["admin", "restore", "--replace", "s3://bucket", &key]),
            "pass a repository with --from",
        )?;
        let mut partial = TestEnv::without_server(Artifacts::from_environment()?, &copy_flags)?;
        partial.set_mode(Mode::InProcess)?;
        let report = partial.run(&["admin", "restore", &from, &key, "--skip-damaged", "--drill", "-o=json"])?;
        ensure!(
            serde_json::from_str::<Value>(&report)?["skippedFiles"][0]
                .as_str()
                .is_some_and(|path| path.starts_with(&volumes))
        );

        expect_error(env.run(&["admin", "backup", "verify"]), &format!("{id} has a damaged file: {volumes}/"))?;
        until("the repair", WAIT_TIMEOUT, || Ok(!pack.exists()))?;
        wait_for_metric(&env, "damaged_backups", |backups| backups == 0.0)?;
        copy.run(&["admin", "restore", &from, &key, "--backup", &id, "--verify-only"])?;
        let original = backup_ids(&env)?;

        let has_acme_secret = |restored: &TestEnv| {
            let state = restored.directory().join("state");
            fs::copy(env.directory().join("state/encryption.key"), state.join("encryption.key"))?;
            anyhow::Ok(block_on(open_vault(&state)?.get(ACME_SECRET))?.is_some())
        };
        ensure!(!has_acme_secret(&partial)?, "the drill has the original's ACME account");
        partial.start()?;
        expect_error(partial.run(&["admin", "backup", "create"]), "drill copy")?;
        expect_error(partial.run(&["admin", "backup", "delete", &id]), "only for reading")?;
        assert_eq!(backup_ids(&partial)?, original);
        partial.teardown()?;

        copy.run(&["admin", "restore", "--replace", &from, &key, "--backup", &id])?;
        let restored = only_file(&copy.directory().join("state").join(&volumes), &[])?;
        ensure!(fs::read(restored)? == fs::read(volume)?, "the repaired volume differs");
        ensure!(has_acme_secret(&copy)?, "the replacement lacks the ACME account");
        copy.start()?;
        admin_backup(&copy, &["create"])?;
        let newest = admin_backup(&copy, &["create"])?["id"].as_str().context("no ID")?.to_owned();
        assert_eq!(backup_ids(&env)?, [original, vec![newest]].concat());
        copy.teardown()?;
        env.teardown()
    }
}
