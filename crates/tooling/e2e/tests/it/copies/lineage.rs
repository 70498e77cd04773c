//! The move of a server to another host, and the return of the host that it has replaced.

use super::continuous::{restore_server, wait_for_backup};
use super::schedule::admin_backup;
use super::{expect_error, file};
use anyhow::{Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, Mode, TestEnv};
use serde_json::json;
use std::fs;

const REPLACED: &str = "has replaced this one";

fn start_restored(original: &TestEnv, source: &str, flags: &[&str]) -> Result<TestEnv> {
    let (mut restored, _) = restore_server(original, &[source])?;
    restored.set_flags(flags);
    restored.set_mode(Mode::InProcess)?;
    restored.start()?;
    Ok(restored)
}

#[test]
fn a_returned_host_stops_its_backups_and_wins_no_restore_until_it_is_promoted() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let from = format!("--from={}", repository.path().display());
    let flags = [&to, "--backup-interval=0", "--backup-continuous"];
    let old = TestEnv::simulated(&flags)?;
    old.cluster("shop", &[])?;
    wait_for_backup(&old)?;
    let old_id = string(&admin_backup(&old, &["list"])?["server"])?;
    old.kubectl("shop")?.run_ok(&["create", "configmap", "just-before-the-stop"])?;
    old.stop()?;

    let new = start_restored(&old, &from, &flags)?;
    new.kubectl("shop")?.get("configmap/just-before-the-stop")?;
    new.kubectl("shop")?.run_ok(&["create", "configmap", "after-the-move"])?;
    let time = wait_for_backup(&new)?;
    let old_timeline = || anyhow::Ok(admin_backup(&new, &["list"])?["timelines"][0].take());
    let before_return = old_timeline()?;
    old.start()?;
    old.kubectl("shop")?.run_ok(&["create", "configmap", "stale"])?;
    expect_error(old.run(&["doctor"]), REPLACED)?;
    expect_error(old.run(&["admin", "backup", "create"]), REPLACED)?;
    expect_error(new.run(&["admin", "backup", "promote"]), "needs no promotion")?;
    new.run(&["cluster", "restore", "shop", "--as=copy", &format!("--at={time}")])?;
    new.kubectl("copy")?.get("configmap/after-the-move")?;
    assert_eq!(old_timeline()?, before_return);
    assert_eq!(admin_backup(&new, &["list"])?["replacedServers"], json!([old_id]));

    admin_backup(&old, &["promote"])?;
    wait_for_backup(&old)?;
    expect_error(new.run(&["admin", "backup", "create"]), REPLACED)?;
    let (restored, report) = restore_server(&old, &[&from])?;
    ensure!(string(&report["id"])?.ends_with(&string(&before_return["id"])?), "{report}");
    restored.discard()?;
    new.teardown()?;
    old.teardown()
}

#[test]
fn a_restore_from_a_file_replaces_the_original_which_remembers_that() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let repository = directory.path().join("repository");
    let to = format!("--backup-to={}", repository.display());
    let flags = [&to, "--backup-interval=0"];
    let old = TestEnv::simulated(&flags)?;
    admin_backup(&old, &["create"])?;
    let backup = file(&old, "server.backup");
    old.run(&["admin", "backup", &backup])?;
    let new = start_restored(&old, &backup, &flags)?;
    admin_backup(&new, &["create"])?;
    new.teardown()?;
    expect_error(old.run(&["doctor"]), REPLACED)?;

    old.stop()?;
    fs::remove_dir_all(&repository)?;
    old.start()?;
    expect_error(old.run(&["doctor"]), REPLACED)?;
    old.teardown()
}

#[test]
fn a_server_refuses_an_unfinished_restore() -> Result<()> {
    let mut env = TestEnv::without_server(Artifacts::from_environment()?, &[])?;
    env.set_mode(Mode::InProcess)?;
    let state = env.directory().join("state");
    fs::create_dir_all(state.join("restore.partial/store"))?;
    expect_error(env.start().map(|()| String::new()), "has not finished")?;
    ensure!(!state.join("store").exists(), "the server has created a store");
    env.discard()
}

mod long {
    use super::*;

    #[test]
    fn a_server_that_has_had_backups_fails_its_check_without_them_until_they_are_disabled() -> Result<()> {
        let directory = crate::copies::restores::BackupDirectory::new()?;
        let flag = directory.flag();
        let fails = |env: &TestEnv| {
            let report: serde_json::Value =
                serde_json::from_str(&env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
            let mut findings = report["findings"].as_array().into_iter().flatten();
            anyhow::Ok(findings.any(|finding| finding["check"] == "backups" && finding["severity"] == "error"))
        };
        let mut env = TestEnv::simulated(&[])?;
        ensure!(!fails(&env)?);
        // A confirmation ends when the server gets a repository again.
        for _ in 0..2 {
            env.stop()?;
            env.set_flags(&[&flag]);
            env.start()?;
            crate::copies::restores::back_up(&env)?;
            expect_error(env.run(&["admin", "backup", "disable"]), "without --backup-to first")?;
            env.stop()?;
            env.set_flags(&[]);
            env.start()?;
            ensure!(fails(&env)?);
            env.run(&["admin", "backup", "disable"])?;
            ensure!(!fails(&env)?);
        }
        env.teardown()
    }
}
