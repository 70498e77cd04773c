//! `relay atproto`: an AT Protocol relay that lists bidders and streams the market's records.

use crate::arguments::atproto_relay::AtprotoRelayOptions;
use crate::output::Format;
use crate::paths::{Paths, private_directory};
use anyhow::{Context, Result};
use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions};
use atproto_server::MarketRelay;
use runtime::Shutdown;
use serde_json::json;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::net::TcpListener;
use transport::certificates::server_config;
use transport::key_pair;
use transport::tls::ReloadingConfig;

/// Prints the relay's URL, and serves until SIGINT or SIGTERM.
pub(crate) async fn run(paths: &Paths, output: Format, flags: AtprotoRelayOptions) -> Result<ExitCode> {
    runtime::logging::init(
        flags.logging.log_format.parse()?,
        &runtime::logging::filter_from_env(flags.logging.log.as_deref()),
    )?;
    server_base::file_limit::raise();
    let options = flags.relay_options();
    let mut tls = None;
    if let Some((chain, key)) = flags.tls_cert.zip(flags.tls_key) {
        let load = move || key_pair::read(&chain, &key).map(server_config);
        tls = Some(ReloadingConfig::new("the AT Protocol relay", load)?);
    }
    let socket = TcpListener::bind(flags.listen).await;
    let socket = socket.with_context(|| format!("cannot listen on {}; change --listen", flags.listen))?;

    let directory = paths.state()?.join("relay");
    private_directory(&directory)?;
    let store = store::Embedded::open(&directory, store::embedded::Options::default())
        .with_context(|| format!("cannot open {}; each relay needs its own --state", directory.display()))?;
    let http = HttpClient::new(HttpOptions { allowed_networks: flags.atproto_networks, ..HttpOptions::default() });
    let resolver = Resolver::new(http, ResolverOptions::new(flags.plc_url, HandleResolution::DnsAndHttps));
    let relay = MarketRelay::start(Arc::new(store), None, resolver, options).await.context("cannot start the relay")?;

    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let url = format!("{}://{}", if tls.is_some() { "https" } else { "http" }, socket.local_addr()?);
    output.print(&json!({"url": url}), || format!("The AT Protocol relay is listening on {url}"))?;
    shutdown.unless_triggered(relay.serve(socket, tls)).await;
    relay.drain().await;
    Ok(ExitCode::SUCCESS)
}
