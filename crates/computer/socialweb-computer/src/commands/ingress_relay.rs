//! `relay ingress` gives public URLs to servers without inbound ports, and `expose` publishes one such server.

use crate::arguments::ingress_relay::{ExposeOptions, IngressRelayOptions};
use crate::output::Format;
use anyhow::{Context, Result, bail};
use atproto::{Curve, SigningKey};
use durable_files::{AtomicFile, Durability};
use ingress_relay::{Client, ClientOptions, Server, Status};
use runtime::Shutdown;
use serde_json::json;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

/// Prints the relay's URL, and serves until SIGINT or SIGTERM.
pub(crate) async fn run(output: Format, options: IngressRelayOptions) -> Result<ExitCode> {
    runtime::logging::init(
        options.logging.log_format.parse()?,
        &runtime::logging::filter_from_env(options.logging.log.as_deref()),
    )?;
    server_base::file_limit::raise();
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let relay = Server::start(options.server_options()).await.context("cannot start the ingress relay")?;
    let (url, address) = (relay.url(), relay.local_addr());
    output.print(&json!({"url": url, "address": address}), || {
        format!("The ingress relay {url} is listening on {address}")
    })?;
    shutdown.triggered().await;
    relay.shutdown().await;
    Ok(ExitCode::SUCCESS)
}

/// Prints the public URL once it works, and forwards requests until SIGINT or SIGTERM.
///
/// The command fails if the first registration does, because the flags are the likely cause. Later it reconnects.
pub(crate) async fn expose(output: Format, options: ExposeOptions) -> Result<ExitCode> {
    let ExposeOptions { target, ingress_relay, key_file } = options;
    server_base::file_limit::raise();
    let shutdown = Shutdown::new();
    shutdown.trigger_on_signals().context("cannot handle signals")?;
    let key = key_file.as_deref().map_or_else(|| Ok(SigningKey::generate(Curve::K256)), load_or_create_key)?;
    let did = key.public_key();
    let client = Client::start(ClientOptions::new(ingress_relay.clone(), key, target));

    let mut status = client.status();
    if shutdown.unless_triggered(status.changed()).await.is_none() {
        return Ok(ExitCode::SUCCESS);
    }
    if let Status::Disconnected(reason) = &*status.borrow() {
        bail!("cannot register with {ingress_relay}: {reason}");
    }
    runtime::logging::init("human".parse()?, &runtime::logging::filter_from_env(None))?;
    if !client.has_streams() {
        eprintln!(
            "warning: {ingress_relay} has not confirmed that it carries streams. Without them, images and other binary \
             bodies fail, a response keeps only its last cookie, and WebSockets work only under /xrpc/. For a web \
             site, use a relay that runs this release's `relay ingress`"
        );
    }
    let url = atproto::http::origin(client.url());
    output.print(&json!({"url": url, "key": did}), || format!("Anyone can now reach {target} at {url}"))?;
    shutdown.triggered().await;
    Ok(ExitCode::SUCCESS)
}

fn load_or_create_key(file: &Path) -> Result<SigningKey> {
    match std::fs::read_to_string(file) {
        Ok(text) => SigningKey::try_from(text.trim().to_owned())
            .ok()
            .with_context(|| format!("{} is not a key from `expose`; pass another --key-file", file.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let key = SigningKey::generate(Curve::K256);
            AtomicFile::new(file)
                .durability(Durability::Content)
                .write_if_changed(format!("{}\n", json!(key).as_str().unwrap_or_default()))?;
            Ok(key)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}
