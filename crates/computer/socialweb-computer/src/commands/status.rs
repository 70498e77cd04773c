//! `status`: reports whether the server is running, and counts its clusters and VMs.

use crate::kubeconfig;
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result};
use api::{Cluster, NodeClaim};
use controller_runtime::ListOptions;
use serde_json::json;
use std::process::ExitCode;

/// Exit code for a stopped server. It matches `systemctl status`.
const EXIT_NOT_RUNNING: u8 = 3;

/// Runs the command.
pub(crate) async fn run(paths: &Paths, output: Format) -> Result<ExitCode> {
    let state_dir = paths.state()?;
    kubeconfig::check_permission(&paths.address()?)?;
    kubeconfig::check_permission(&paths.admin_kubeconfig()?)?;
    let Ok(address) = std::fs::read_to_string(paths.address()?) else {
        output.print(&json!({"running": false, "state": state_dir}), || {
            format!(
                "not running: {} contains no server address. Start a server with `socialweb-computer serve`{}",
                state_dir.display(),
                super::dev::state_hint(paths)
            )
        })?;
        return Ok(ExitCode::from(EXIT_NOT_RUNNING));
    };
    let address = address.trim().to_owned();
    let client = kubeconfig::client(&paths.admin_kubeconfig()?)?;
    if let Err(error) = client.get_text("/readyz").await {
        output.print(&json!({"running": false, "state": state_dir, "address": address}), || {
            format!("not running: {address} is not responding ({error:#}). Start it with `socialweb-computer serve`")
        })?;
        return Ok(ExitCode::from(EXIT_NOT_RUNNING));
    }
    let (mut cluster_count, mut machine_count, all) = (0, 0, ListOptions::default());
    // The operator and each account have a separate API (workspace) for their Clusters.
    for workspace in super::account::workspace_clients(&client).await.context("cannot list accounts")? {
        cluster_count += workspace.list::<Cluster>("", &all).await.context("cannot list clusters")?.len();
        // Each NodeClaim represents one VM.
        machine_count += workspace.list::<NodeClaim>("", &all).await.context("cannot list NodeClaims")?.len();
    }
    let status_json = json!({
        "running": true, "state": state_dir, "address": address,
        "clusters": cluster_count, "machines": machine_count,
    });
    output.print(&status_json, || {
        format!(
            "running at {address}\nstate:     {}\nclusters:  {}\nmachines:  {}",
            state_dir.display(),
            cluster_count,
            machine_count
        )
    })?;
    Ok(ExitCode::SUCCESS)
}
