//! `relay link`: a server that forwards encrypted packets between hosts without inbound ports.

use crate::arguments::relay::RelayOptions;
use crate::output::Format;
use anyhow::{Context, Result};
use links::relay::Relay;
use runtime::Shutdown;
use serde_json::json;
use std::process::ExitCode;

/// Prints the relay's URL, and serves until SIGINT or SIGTERM.
pub(crate) async fn run(output: Format, options: RelayOptions) -> Result<ExitCode> {
    let filter = runtime::logging::filter_from_env(options.logging.log.as_deref());
    runtime::logging::init(options.logging.log_format.parse()?, &without_client_errors(&filter))?;
    server_base::file_limit::raise();
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let relay = Relay::start(options.server_options()).await.context("cannot start the relay")?;
    let url = atproto::http::origin(&relay.url());
    output.print(&json!({"url": url}), || format!("The relay is listening on {url}"))?;
    shutdown.triggered().await;
    relay.shutdown().await;
    Ok(ExitCode::SUCCESS)
}

/// Silences the module of iroh that logs an error for each client that disconnects during its handshake, unless the
/// operator has asked for details.
fn without_client_errors(filter: &str) -> String {
    match filter {
        "info" | "warn" | "error" => format!("{filter},iroh_relay::server::http_server=off"),
        _ => filter.to_owned(),
    }
}
