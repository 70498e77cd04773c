//! The `dev` commands: a local atproto network, a gateway and sample accounts in one background process.
//!
//! The gateway is the product's public API and web console. Its users sign in with AT Protocol (atproto) accounts, so
//! the environment runs its own account server (PDS). The *record* is the file `dev.json`, in which the background
//! process saves its addresses, flags and sample password.

mod daemon;
mod environment;
mod nodes;
mod process;
mod status;

use super::login::{PendingLogin, ensure_login, print_login};
use crate::arguments::dev::DevCommand;
use crate::output::{Format, Progress};
use crate::paths::{Paths, private_directory};
use crate::remote::{Connection, LoginStore, gateway_nsid};
use crate::serve::images;
use anyhow::{Context, Result, bail, ensure};
use atproto::xrpc::{self, Call};
use atproto::{Handle, HttpClient, HttpOptions, Secret};
use controller_runtime::Client;
use environment::Environment;
use os_linux::process::Process;
use serde_json::{Value, json};
use status::Status;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: DevCommand) -> Result<ExitCode> {
    let environment = &Environment::new(paths)?;
    match command {
        DevCommand::Up { images, serve_flags } => {
            up(environment, &images, &serve_flags).await?;
            status::print(environment, output).await
        }
        DevCommand::Down => down(environment, output).await,
        DevCommand::Status => status::print(environment, output).await,
        DevCommand::Env => status::print_variables(environment, output).await,
        DevCommand::Login { handle, config } => login(environment, paths, output, &config.login_store()?, handle).await,
        DevCommand::Daemon { serve_flags } => daemon::run(environment, serve_flags).await,
    }
}

/// Imports the images, starts the daemon unless it is running, and waits until it is ready.
/// Returns a line to append to an error about a missing server, or nothing if there is no development environment.
pub(super) fn state_hint(paths: &Paths) -> String {
    let existing = Environment::new(paths).ok().filter(|environment| environment.record_file().exists());
    existing.map_or_else(String::new, |environment| {
        format!("\nFor the server of `dev up`, pass --state {}", environment.directory.display())
    })
}

async fn up(environment: &Environment, archives: &[PathBuf], serve_flags: &[String]) -> Result<()> {
    // Report usage errors here, not in the daemon's log.
    daemon::parse_serve_flags(serve_flags).unwrap_or_else(|error| error.exit());
    private_directory(&environment.directory)?;
    let _lock = environment.lock()?;
    let (previous, previous_gateway) = (environment.read_record()?, environment.gateway_url().ok());
    let mut progress = Progress::new();
    for archive in archives {
        progress.update(&format!("importing {}", archive.display()));
        images::import(&images::open_store(&environment.directory, Default::default())?, archive, None)?;
    }
    let daemon = match process::find(environment)? {
        Some(daemon) => {
            ensure!(
                serve_flags.is_empty() || previous.as_ref().is_some_and(|record| record.serve_flags == serve_flags),
                "the environment is running with other `serve` flags; run `socialweb-computer dev down` first"
            );
            daemon
        }
        None => process::spawn(environment, serve_flags)?,
    };
    let client = wait_until_ready(environment, &daemon, &mut progress).await?;
    drop(progress);
    let network_changed = previous.zip(environment.read_record()?).is_some_and(|(old, new)| old.network != new.network);
    if network_changed || previous_gateway.zip(environment.gateway_url().ok()).is_some_and(|(old, new)| old != new) {
        eprintln!("warning: an address has changed since the last start; run `dev env` and `dev login` again");
    }
    nodes::resume_clusters(&client).await.context("cannot start the clusters that `dev down` stopped")
}

/// Waits until the daemon's server responds, and returns the operator's client.
async fn wait_until_ready(environment: &Environment, daemon: &Process, progress: &mut Progress) -> Result<Client> {
    let started = Instant::now();
    loop {
        if daemon.wait_ended(Duration::ZERO)? {
            bail!("the environment failed to start. {}", environment.log_tail());
        }
        if let Ok(client) = environment.connect().await {
            return Ok(client);
        }
        ensure!(
            started.elapsed() < START_TIMEOUT,
            "the environment is not ready after {START_TIMEOUT:?}; `dev down` stops it. {}",
            environment.log_tail()
        );
        progress.update("starting the development environment");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Restarts a crashed daemon that has left VMs behind, because only its server can flush their volumes.
async fn restart_if_machines_remain(environment: &Environment) -> Result<()> {
    if process::find(environment)?.is_none()
        && let Some(record) = environment.read_record()?
        && nodes::has_machines(environment).await?
    {
        let daemon = process::spawn(environment, &record.serve_flags)?;
        wait_until_ready(environment, &daemon, &mut Progress::new()).await?;
    }
    Ok(())
}

async fn down(environment: &Environment, output: Format) -> Result<ExitCode> {
    if environment.directory.try_exists()? {
        let _lock = environment.lock()?;
        let warn = |error: anyhow::Error| {
            eprintln!("warning: any remaining VMs are killed without flushing their volumes: {error:#}");
        };
        restart_if_machines_remain(environment).await.unwrap_or_else(warn);
        if let Some(daemon) = process::find(environment)? {
            let mut progress = Progress::new();
            progress.update("stopping the development environment");
            nodes::stop_clusters(environment).await.unwrap_or_else(warn);
            process::stop(&daemon)?;
        }
        // Without a record, the directory may belong to something other than `dev`.
        if environment.record_file().exists() {
            nodes::destroy_machines(environment).await?;
        }
    }
    output.print(&json!({"running": false, "state": environment.directory.to_string_lossy()}), || {
        format!("the development environment in {} is stopped", environment.directory.display())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Logs the CLI in with the device flow. Instead of a user in a browser, a JWT from the sample account's PDS (a service
/// token) approves the login.
async fn login(
    environment: &Environment,
    paths: &Paths,
    output: Format,
    store: &LoginStore,
    handle: Handle,
) -> Result<ExitCode> {
    let status = Status::read(environment).await?;
    let handles = daemon::SAMPLE_HANDLES;
    ensure!(handles.contains(&handle.as_str()), "{handle} is not a sample account; use {}", handles.join(" or "));
    let approve = async |pending: &PendingLogin| {
        let method = gateway_nsid("approveDeviceLogin");
        let token = service_token(&status, &handle, &method).await?;
        let call = Call::procedure(&method).json(&json!({"userCode": pending.user_code}));
        Connection::new(&status.gateway, None)?.with_token(token).call::<Value>(&call).await.map(drop)
    };
    let login = ensure_login(store, status.gateway.clone(), None, &handle.clone().into(), approve).await?;
    print_login(paths, output, store, &login)
}

/// Signs in to the local PDS, and requests a token for one method of the gateway.
async fn service_token(status: &Status, handle: &Handle, method: &str) -> Result<Secret> {
    let http = HttpClient::new(HttpOptions::loopback());
    let request = atproto::http::Request::get(status.gateway.as_url().join("/.well-known/did.json")?);
    let document: Value = http.send(request).await?.json().unwrap_or_default();
    let audience = document["id"].as_str().context("the gateway has no DID document")?;
    let secret = |value: &Value| value.as_str().map(Secret::new).context("the PDS returned no token");

    let pds = xrpc::Client::new(http, status.record.network.pds.parse()?);
    let input = json!({"identifier": handle, "password": status.record.password});
    let session: Value = pds.call(&Call::procedure("com.atproto.server.createSession").json(&input)).await?;
    let call = Call::query("com.atproto.server.getServiceAuth").param("aud", audience).param("lxm", method);
    secret(&pds.with_bearer(secret(&session["accessJwt"])?).call::<Value>(&call).await?["token"])
}
