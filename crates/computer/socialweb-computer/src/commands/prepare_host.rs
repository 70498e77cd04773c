//! `host prepare`: fills the caches that the first node would otherwise wait for.

use crate::arguments::MachineOptions;
use crate::output::{Format, StatusLine};
use crate::paths::Paths;
use crate::serve;
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;
use std::time::Instant;

/// Runs the command. Cached files are reused.
pub(crate) async fn run(paths: &Paths, output: Format, vm_flags: MachineOptions) -> Result<ExitCode> {
    let started = Instant::now();
    let options = serve::host_options(paths, &vm_flags)?;
    let prepare = move || microvm::prepare_host(&options, server_base::machines::default_node_size());
    let status = StatusLine::start("preparing the guest kernel and the VM snapshot");
    let snapshot_error = tokio::task::spawn_blocking(prepare).await??;
    drop(status);
    let snapshot_error = snapshot_error.map(|error| runtime::error_chain(&error).to_string());
    let elapsed_secs = started.elapsed().as_secs_f64();
    // `nodesBootBecause` is the reason that nodes must boot instead of being restored from a snapshot.
    output.print(&json!({"seconds": elapsed_secs, "nodesBootBecause": snapshot_error}), || {
        let warning = snapshot_error.as_ref().map_or(String::new(), |error| {
            format!("; they start more slowly because there is no VM snapshot: {error}")
        });
        format!("nodes can start on this host (prepared in {elapsed_secs:.1} s){warning}\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
