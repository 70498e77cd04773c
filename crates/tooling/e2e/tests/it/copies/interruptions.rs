//! An operation that a crash interrupts leaves a trace until it is repeated.

use super::file;
use super::recovery::findings;
use super::restores::{BackupDirectory, back_up};
use crate::volumes::{claim, pod, start};
use anyhow::{Context, Result, ensure};
use e2e::{Mode, Streaming, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;

const CHECK: &str = "operations";

fn spawn(env: &TestEnv, arguments: &[&str]) -> Result<Streaming> {
    let mut command = Command::new(env.program());
    Streaming::start(command.args(arguments).arg("--state").arg(env.directory().join("state")))
}

fn expect_warning(env: &TestEnv, text: &str) -> Result<()> {
    let findings = findings(env, CHECK)?;
    ensure!(findings.len() == 1 && findings[0].to_string().contains(text), "{findings:?}");
    Ok(())
}

#[test]
fn the_command_the_cluster_and_doctor_report_an_interrupted_restore_in_place() -> Result<()> {
    let directory = BackupDirectory::new()?;
    let env = TestEnv::with_mode(Mode::ChildProcess, &[&directory.flag(), "--backup-interval=0"])?;
    let kubectl = env.cluster("shop", &[])?;
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    start(&kubectl, &pod("writer", "data"))?;
    let backup = back_up(&env)?;
    kubectl.run_ok(&["create", "configmap", "later"])?;

    // A finalizer on the NodeClaim makes the restore wait after it has stopped the cluster.
    let root = env.root_kubectl();
    let node_claim = root.names(&["nodeclaims"])?.pop().context("no NodeClaim")?;
    let patch = |patch: Value| root.run_ok(&["patch", &node_claim, "--type=json", "-p", &json!([patch]).to_string()]);
    patch(json!({"op": "add", "path": "/metadata/finalizers/-", "value": "example.com/test"}))?;
    let arguments = ["cluster", "restore", "shop", "--in-place", "--backup", &backup];
    let restore = spawn(&env, &arguments)?;
    root.until(&node_claim, |claim| claim["metadata"]["finalizers"] == json!(["example.com/test"]))?;
    env.crash();
    let (status, output) = restore.wait(WAIT_TIMEOUT)?;
    ensure!(!status.success() && output.contains("must be repeated") && !output.contains("https://"), "{output}");

    env.start()?;
    patch(json!({"op": "remove", "path": "/metadata/finalizers"}))?;
    let is_noted = || anyhow::Ok(env.run(&["cluster", "get", "shop"])?.contains("was interrupted"));
    until("the note in `cluster get`", WAIT_TIMEOUT, is_noted)?;
    expect_warning(&env, "shop in root has its earlier content")?;
    until("the earlier content", WAIT_TIMEOUT, || Ok(env.kubectl("shop")?.get("configmap/later").is_ok()))?;

    env.run(&arguments)?;
    ensure!(!is_noted()? && findings(&env, CHECK)?.is_empty(), "the trace has outlasted the repetition");
    env.run(&["cluster", "stop", "shop"])?;
    env.wait_for_no_machines()?;
    env.teardown()
}

#[test]
fn doctor_reports_an_interrupted_import_until_it_is_repeated() -> Result<()> {
    let env = TestEnv::with_mode(Mode::ChildProcess, &[])?;
    env.cluster("shop", &[])?;
    let archive = file(&env, "shop.cluster");
    env.run(&["cluster", "export", "shop", &archive])?;
    // The command waits for the rest of its input.
    let mut import = spawn(&env, &["cluster", "import", "/dev/stdin", "copy"])?;
    import.write_stdin("socialweb")?;
    let operations = env.directory().join("state/operations");
    until("the start of the import", WAIT_TIMEOUT, || {
        let mut files = fs::read_dir(&operations).into_iter().flatten().flatten();
        Ok(files.any(|file| !file.file_name().to_string_lossy().contains('.')))
    })?;
    env.crash();
    drop(import);

    env.start()?;
    expect_warning(&env, "copy in root was not created")?;
    env.run(&["cluster", "import", &archive, "copy"])?;
    env.stop()?;
    env.start()?;
    assert_eq!(findings(&env, CHECK)?, [Value::Null; 0]);
    env.teardown()
}
