//! `prepare-host`: what the first node would wait for, made now.

use crate::arguments::MachineOptions;
use crate::output::Format;
use crate::paths::Paths;
use crate::serve;
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;
use std::time::Instant;

/// Runs the command. What is there already is left as it is.
pub(crate) async fn run(paths: &Paths, output: Format, machines: MachineOptions) -> Result<ExitCode> {
    let begin = Instant::now();
    let options = serve::host_options(paths, &machines)?;
    let boots = tokio::task::spawn_blocking(move || microvm::prepare(&options, serve::usual_size())).await??;
    let boots = boots.map(|why| runtime::error_chain(&why).to_string());
    let took = begin.elapsed().as_secs_f64();
    output.print(&json!({"seconds": took, "nodesBootBecause": boots}), || {
        let how = boots.as_ref().map_or(String::new(), |why| format!("; each boots, which takes longer: {why}"));
        format!("nodes can start on this host (prepared in {took:.1} s){how}\n")
    })?;
    Ok(ExitCode::SUCCESS)
}
