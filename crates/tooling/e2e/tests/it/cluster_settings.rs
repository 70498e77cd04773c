//! The `cluster` commands: settings, kubeconfig files, and errors. No node starts.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

#[test]
fn settings_take_units_and_can_be_updated_and_reset() -> Result<()> {
    let env = TestEnv::new(Artifacts::from_environment()?, &["--hold=5m", "--event-ttl=2h", "--max-node-disk=30Gi"])?;
    let run = |line: &str| env.run(&line.split(' ').collect::<Vec<_>>());
    let spec = |line: &str| anyhow::Ok(serde_json::from_str::<Value>(&run(line)?)?["spec"].take());
    let created = spec("cluster create dev --memory 2Gi --hold 5m --disk 40Gi --storage-limit 1Gi -o json")?;
    let nodes = json!({"memoryMiB": 2048, "holdSeconds": 300, "diskMiB": 40960});
    ensure!(created == json!({"nodes": nodes, "storage": {"limitMiB": 1024}}), "{created}");
    ensure!(run("cluster get dev")?.contains("nodes get a disk of 30720 MiB"));

    let updated = spec("cluster update dev --cpus 2 --reset memory,disk,storage-limit -o json")?;
    ensure!(updated == json!({"nodes": {"cpus": 2, "holdSeconds": 300}}), "{updated}");
    until("the disk condition to clear", WAIT_TIMEOUT, || Ok(!run("cluster get dev")?.contains("DiskLimited")))?;
    for (line, cause) in [
        ("cluster update dev", "nothing to update"),
        ("cluster update dev --cpus 3 --reset cpus", "cannot both set and reset"),
        ("cluster update dev --disk 20", "the minimum is 256Mi"),
        ("cluster update dev --hold soon", "expected a duration"),
        ("cluster update other --cpus 1", "there is no cluster"),
    ] {
        let error = run(line).err().context(line)?;
        ensure!(format!("{error:#}").contains(cause), "{error:#}");
    }
    ensure!(spec("cluster get dev -o json")? == updated);
    env.teardown()
}

#[test]
fn a_merged_kubeconfig_follows_the_server_to_another_address() -> Result<()> {
    let env = TestEnv::new(Artifacts::from_environment()?, &["--listen=127.0.0.1:0"])?;
    fs::write(env.directory().join("dev.kubeconfig"), "contexts: [{name: 'on', context: {cluster: office}}]")?;
    env.cluster("dev", &[])?;
    env.crash();
    let address = env.directory().join("state/address");
    fs::remove_file(&address)?;
    env.start()?;
    let kubectl = env.kubectl("dev")?;
    ensure!(kubectl.output(&["config", "get-contexts", "-o", "name"])? == "dev\non\n");
    kubectl.get("namespace/default")?;
    let address = fs::read_to_string(address)?;
    until("the new status.url", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", "dev"])?.contains(address.trim())))?;
    env.teardown()
}

#[test]
fn an_unreadable_state_directory_is_not_reported_as_a_stopped_server() -> Result<()> {
    let (program, state) = (Artifacts::from_environment()?.program, tempfile::tempdir()?);
    let stopped = Command::new(&program).arg("status").arg("--state").arg(state.path()).output()?;
    ensure!(stopped.status.code() == Some(3), "{stopped:?}");
    fs::set_permissions(state.path(), Permissions::from_mode(0o000))?;
    for arguments in [&["status"][..], &["cluster", "list"]] {
        let mut command = Command::new("setpriv");
        if fs::read_dir(state.path()).is_ok() {
            // Root ignores file modes unless it drops its capabilities.
            command.args(["--bounding-set=-all", "--inh-caps=-all"]);
        }
        let output = command.arg(&program).args(arguments).arg("--state").arg(state.path()).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(1) && errors.starts_with("error: permission denied"), "{output:?}");
    }
    Ok(fs::set_permissions(state.path(), Permissions::from_mode(0o700))?)
}
