//! The recovery secret and the repository restore a server whose host is lost.

use super::expect_error;
use super::restores::{BackupDirectory, back_up};
use super::schedule::{admin_backup, backup_ids};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::{Artifacts, CommandOutput, Mode, Streaming, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

const CHECK: &str = "recovery-key";

/// Runs the program on the state directory of `env`, with a line on its standard input.
pub(crate) fn run_with_input(env: &TestEnv, arguments: &[&str], line: &str) -> Result<CommandOutput> {
    let mut command = Command::new(env.program());
    command.args(arguments).arg("--state").arg(env.directory().join("state"));
    e2e::Cli::run_command_with_input(&mut command, format!("{line}\n").as_bytes())
}

fn create_secret(env: &TestEnv) -> Result<String> {
    string(&admin_backup(env, &["secret", "create"])?["secret"])
}

fn confirm(env: &TestEnv, secret: &str) -> Result<CommandOutput> {
    run_with_input(env, &["admin", "backup", "secret", "confirm"], secret)
}

/// Makes `doctor` accept the backups of a running server, and returns its recovery secret.
pub(crate) fn set_up_secret(env: &TestEnv) -> Result<String> {
    let secret = create_secret(env)?;
    confirm(env, &secret)?.ok()?;
    Ok(secret)
}

/// Returns the findings of one check of `doctor`.
pub(super) fn findings(env: &TestEnv, check: &str) -> Result<Vec<Value>> {
    let mut report: Value = serde_json::from_str(&env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
    let mut findings: Vec<Value> = serde_json::from_value(report["findings"].take())?;
    findings.retain(|finding| finding["check"] == check);
    Ok(findings)
}

fn expect_finding(env: &TestEnv, severity: &str, text: &str) -> Result<()> {
    let finding = findings(env, CHECK)?.pop().context("the check has no finding")?;
    ensure!(finding["severity"] == severity && finding.to_string().contains(text), "{finding}");
    Ok(())
}

fn empty_host(flags: &[&str]) -> Result<TestEnv> {
    let mut env = TestEnv::without_server(Artifacts::from_environment()?, flags)?;
    env.set_mode(Mode::ChildProcess)?;
    Ok(env)
}

fn contains_text(directory: &Path, text: &str) -> Result<bool> {
    let mut search = Command::new("grep");
    search.args(["--recursive", "--quiet", "--ignore-case", "--fixed-strings", text]).arg(directory);
    Ok(search.status()?.success())
}

fn rotate_key(env: &TestEnv) -> Result<()> {
    env.stop()?;
    env.run(&["admin", "key", "rotate"])?;
    env.start()
}

#[test]
fn the_secret_restores_the_backups_of_all_keys_on_a_second_and_a_third_host() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let from = format!("--from={}", repository.path().display());
    let flags = [&to, "--backup-interval=0"];
    let first = TestEnv::with_mode(Mode::ChildProcess, &flags)?;
    first.cluster("shop", &[])?.run_ok(&["create", "secret", "generic", "early", "--from-literal=a=b"])?;
    let early = back_up(&first)?;
    expect_error(first.run(&["doctor"]), "admin backup secret create")?;
    let secret = create_secret(&first)?;
    expect_error(first.run(&["doctor"]), "admin backup secret confirm")?;
    confirm(&first, "")?.expect_error("paste the recovery secret")?;
    confirm(&first, &secret[..secret.len() - 1])?.expect_error("typo")?;
    confirm(&first, &secret)?.ok()?;
    expect_finding(&first, "ok", "confirmed")?;

    let first_key = string(&admin_backup(&first, &["list"])?["backups"][0]["keyId"])?;
    first.stop()?;
    first.run(&["admin", "key", "rotate"])?;
    first.run(&["admin", "key", "retire", &first_key])?;
    first.start()?;
    first.kubectl("shop")?.run_ok(&["create", "secret", "generic", "late", "--from-literal=a=b"])?;
    back_up(&first)?;
    expect_finding(&first, "ok", "confirmed")?;
    for directory in [first.directory(), repository.path()] {
        ensure!(!contains_text(directory, &secret)?, "a file in {} has the secret", directory.display());
    }
    first.discard()?;

    let second = empty_host(&flags)?;
    run_with_input(&second, &["admin", "restore", &from, "--verify-only", "--backup", &early], &secret)?.ok()?;
    run_with_input(&second, &["admin", "restore", &from, "--replace"], "")?.expect_error("the recovery secret")?;
    run_with_input(&second, &["admin", "restore", &from, "--replace"], &secret)?.ok()?;
    second.start()?;
    second.kubectl("shop")?.run_ok(&["get", "secret/early", "secret/late"])?;
    rotate_key(&second)?;
    second.kubectl("shop")?.run_ok(&["create", "configmap", "second"])?;
    back_up(&second)?;
    expect_finding(&second, "ok", "confirmed")?;
    second.discard()?;

    let third = empty_host(&flags)?;
    run_with_input(&third, &["admin", "restore", &from, "--replace"], &secret)?.ok()?;
    third.start()?;
    third.kubectl("shop")?.run_ok(&["get", "secret/early", "configmap/second"])?;
    third.teardown()
}

#[test]
fn a_secret_works_until_its_successor_is_confirmed_and_a_damaged_copy_is_repaired() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let from = format!("--from={}", repository.path().display());
    let env = TestEnv::simulated(&[&format!("--backup-to={}", repository.path().display()), "--backup-interval=0"])?;
    let old = set_up_secret(&env)?;
    back_up(&env)?;
    let list = |secret: &str| run_with_input(&env, &["admin", "backup", "list", &from], secret);
    let unsaved = create_secret(&env)?;
    let new = create_secret(&env)?;
    expect_finding(&env, "warning", "the earlier one still opens")?;
    list(&old)?.ok()?;
    confirm(&env, &unsaved)?.expect_error("not this server's recovery secret")?;
    confirm(&env, &new)?.ok()?;
    list(&old)?.expect_error("has no keys for this recovery secret")?;

    for copy in fs::read_dir(repository.path().join("recovery"))? {
        fs::write(copy?.path(), "damaged")?;
    }
    expect_finding(&env, "error", "admin backup create")?;
    back_up(&env)?;
    expect_finding(&env, "ok", "confirmed")?;
    list(&new)?.ok()?;
    env.teardown()
}

#[test]
fn a_restore_must_say_whether_it_replaces_the_original() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let from = format!("--from={}", repository.path().display());
    let original = TestEnv::simulated(&[&to, "--backup-interval=0"])?;
    let secret = set_up_secret(&original)?;
    original.cluster("shop", &[])?;
    back_up(&original)?;
    // Simulated nodes have no limit.
    let copy = TestEnv::without_server(Artifacts::from_environment()?, &[&to, "--no-prepare"])?;
    let state = copy.directory().join("state");
    run_with_input(&copy, &["admin", "restore", &from], &secret)?.expect_error("pass --replace")?;
    ensure!(fs::read_dir(&state)?.next().is_none(), "the refused restore has written files");

    let line = format!("{} admin restore {from} --state {}", copy.program().display(), state.display());
    let mut restore = Streaming::start(Command::new("script").args(["--quiet", "--return", "-c", &line, "/dev/null"]))?;
    restore.wait_for_output("Type `replace`", WAIT_TIMEOUT)?;
    restore.write_stdin("yes\ndrill\n")?;
    restore.wait_for_output("Recovery secret:", WAIT_TIMEOUT)?;
    restore.write_stdin(&format!("{secret}\n"))?;
    let (status, output) = restore.wait(WAIT_TIMEOUT)?;
    ensure!(status.success() && output.contains("drill copy") && !output.contains(&secret), "{output}");
    copy.start()?;
    expect_error(copy.run(&["admin", "backup", "secret", "create"]), "drill copy")?;
    back_up(&original)?;
    copy.kubectl("shop")?.run_ok(&["run", "mailer", "--image", e2e::IMAGE, "--", "sleep", "600"])?;
    until("the refusal of a node", WAIT_TIMEOUT, || {
        Ok(copy
            .root_kubectl()
            .output(&["get", "clusters,nodeclaims", "-o=json"])?
            .contains("runs 0 machines, its limit"))
    })?;
    copy.teardown()?;
    original.teardown()
}

#[test]
fn a_restore_of_the_server_has_the_result_of_a_restore_in_place() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let from = directory.flag().replace("--backup-to", "--from");
    let env = TestEnv::simulated(&[&directory.flag(), "--backup-interval=0"])?;
    let secret = set_up_secret(&env)?;
    let kubectl = env.cluster("shop", &[])?;
    kubectl.run_ok(&["create", "configmap", "wanted"])?;
    back_up(&env)?;
    kubectl.run_ok(&["delete", "configmap", "wanted"])?;
    env.run(&["cluster", "restore", "shop", "--in-place"])?;

    let restored = empty_host(&[])?;
    run_with_input(&restored, &["admin", "restore", &from, "--replace"], &secret)?.ok()?;
    restored.start()?;
    restored.kubectl("shop")?.get("configmap/wanted")?;
    restored.teardown()?;

    // The undo backup is then the newest, as after a crash at the end of the restore.
    admin_backup(&env, &["delete", "--force", &backup_ids(&env)?.pop().context("no backup")?])?;
    let verification = run_with_input(&env, &["admin", "restore", &from, "--verify-only"], &secret)?;
    verification.expect_error("before a restore in place")?;
    expect_error(env.run(&["doctor"]), "before a restore in place")?;
    env.teardown()
}
