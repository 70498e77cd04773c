//! The `cluster` commands: settings, kubeconfig files, and errors. No node starts.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

#[test]
fn settings_take_units_and_can_be_updated_and_reset() -> Result<()> {
    // `--max-node-disk` is below the cluster's `--disk`, so the disk is capped. The other flags only test unit parsing.
    let env = TestEnv::with_mode(Mode::ChildProcess, &["--hold=5m", "--event-ttl=2h", "--max-node-disk=30Gi"])?;
    let run = |command_line: &str| env.run(&command_line.split(' ').collect::<Vec<_>>());
    let run_and_get_spec =
        |command_line: &str| anyhow::Ok(serde_json::from_str::<Value>(&run(command_line)?)?["spec"].take());
    let created =
        run_and_get_spec("cluster create dev --memory 2Gi --hold 5m --disk 40Gi --storage-limit 1Gi -o json")?;
    let nodes = json!({"memoryMiB": 2048, "holdSeconds": 300, "diskMiB": 40960});
    ensure!(created == json!({"nodes": nodes, "storage": {"limitMiB": 1024}}), "wrong spec after create: {created}");
    ensure!(run("cluster get dev")?.contains("nodes get a disk of 30720 MiB"), "the capped disk size is not reported");

    let updated = run_and_get_spec("cluster update dev --cpus 2 --reset memory,disk,storage-limit -o json")?;
    ensure!(updated == json!({"nodes": {"cpus": 2, "holdSeconds": 300}}), "wrong spec after update: {updated}");
    until("the disk condition to clear", WAIT_TIMEOUT, || Ok(!run("cluster get dev")?.contains("DiskLimited")))?;
    for (command_line, expected_error) in [
        ("cluster update dev", "nothing to update"),
        ("cluster update dev --cpus 3 --reset cpus", "cannot both set and reset"),
        ("cluster update dev --disk 20", "the minimum is 256Mi"),
        ("cluster update dev --hold soon", "expected a duration"),
        ("cluster update other --cpus 1", "there is no cluster"),
    ] {
        let error = run(command_line).err().context(command_line)?;
        ensure!(format!("{error:#}").contains(expected_error), "unexpected error: {error:#}");
    }
    ensure!(run_and_get_spec("cluster get dev -o json")? == updated, "a rejected update changed the spec");
    env.teardown()
}

#[test]
fn a_merged_kubeconfig_follows_the_server_to_another_address() -> Result<()> {
    // With port 0, the server picks a new port at every start.
    let env = TestEnv::with_mode(Mode::ChildProcess, &["--listen=127.0.0.1:0"])?;
    // An existing context must survive the merge. kubectl would read its name, `on`, as a boolean if it lost its
    // quotes.
    fs::write(env.directory().join("dev.kubeconfig"), "contexts: [{name: 'on', context: {cluster: office}}]")?;
    env.cluster("dev", &[])?;
    env.crash();
    let address_file = env.directory().join("state/address");
    fs::remove_file(&address_file)?;
    env.start()?;
    let kubectl = env.kubectl("dev")?;
    ensure!(
        kubectl.output(&["config", "get-contexts", "-o", "name"])? == "dev\non\n",
        "wrong contexts after the merge"
    );
    kubectl.get("namespace/default")?;
    let address = fs::read_to_string(address_file)?;
    until("the new status.url", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", "dev"])?.contains(address.trim())))?;
    env.teardown()
}

#[test]
fn an_unreadable_state_directory_is_not_reported_as_a_stopped_server() -> Result<()> {
    let (program, state_dir) = (Artifacts::from_environment()?.program, tempfile::tempdir()?);
    let stopped = Command::new(&program).args(["admin", "status"]).arg("--state").arg(state_dir.path()).output()?;
    ensure!(stopped.status.code() == Some(3), "expected the exit code for a stopped server: {stopped:?}");
    fs::set_permissions(state_dir.path(), Permissions::from_mode(0o000))?;
    for arguments in [&["admin", "status"][..], &["cluster", "list"]] {
        let mut command = Command::new("setpriv");
        if fs::read_dir(state_dir.path()).is_ok() {
            // Root ignores file modes unless it drops its capabilities.
            command.args(["--bounding-set=-all", "--inh-caps=-all"]);
        }
        let output = command.arg(&program).args(arguments).arg("--state").arg(state_dir.path()).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(1) && stderr.starts_with("error: permission denied"),
            "expected a permission error: {output:?}"
        );
    }
    Ok(fs::set_permissions(state_dir.path(), Permissions::from_mode(0o700))?)
}
