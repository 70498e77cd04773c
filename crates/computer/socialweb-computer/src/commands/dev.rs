//! The `dev` commands: a local atproto network, a gateway, two bidders and sample accounts in one background process.
//!
//! The gateway is the product's public API and web console. Its users sign in with AT Protocol (atproto) accounts, so
//! the environment runs its own account server (PDS). *Bidders* rent out VMs to those accounts. The *record* is the file
//! `dev.json`, in which the background process saves its addresses, flags and sample password.

mod daemon;
mod environment;
mod ingress_relay;
mod market;
mod nodes;
mod process;
mod status;

use super::login::{PendingLogin, ensure_login, print_login};
use crate::arguments::dev::DevCommand;
use crate::output::{Format, Progress};
use crate::paths::{Paths, private_directory};
use crate::remote::{LoginStore, gateway_nsid};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::{Request, Response, origin};
use atproto::xrpc::Call;
use atproto::{Handle, HttpClient, HttpOptions};
use controller_runtime::Client;
use environment::Environment;
use http::header;
use os_linux::process::Process;
use serde_json::{Value, json};
use server::images;
use status::Status;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: DevCommand) -> Result<ExitCode> {
    let environment = &Environment::new(paths)?;
    match command {
        DevCommand::Up { images, guest_image, serve_flags } => {
            let guest_image = guest_image.map(|path| market::find_guest_image(&path)).transpose()?;
            up(environment, &images, guest_image.as_deref(), &serve_flags).await?;
            status::print(environment, output).await
        }
        DevCommand::Down => down(environment, output).await,
        DevCommand::Status => status::print(environment, output).await,
        DevCommand::Env => status::print_variables(environment, output).await,
        DevCommand::Login { handle, config } => login(environment, paths, output, &config.login_store()?, handle).await,
        DevCommand::Daemon { guest_image, serve_flags } => daemon::run(environment, guest_image, serve_flags).await,
    }
}

/// Returns the state directory of the development environment, if there is one.
pub(super) fn existing_state_dir(paths: &Paths) -> Option<PathBuf> {
    let environment = Environment::new(paths).ok().filter(|environment| environment.record_file().exists())?;
    Some(environment.directory)
}

/// Imports the images, starts the daemon unless it is running, and waits until it is ready.
async fn up(
    environment: &Environment,
    archives: &[PathBuf],
    guest_image: Option<&Path>,
    serve_flags: &[String],
) -> Result<()> {
    // Report usage errors here, not in the daemon's log.
    daemon::check_serve_flags(serve_flags);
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
            ensure!(
                guest_image.is_none() || previous.as_ref().is_some_and(|old| old.guest_image.as_deref() == guest_image),
                "the environment is running with another --guest-image; run `socialweb-computer dev down` first"
            );
            daemon
        }
        None => process::spawn(environment, guest_image, serve_flags)?,
    };
    let client = wait_until_ready(environment, &daemon, &mut progress).await?;
    drop(progress);
    let network_changed = previous.zip(environment.read_record()?).is_some_and(|(old, new)| old.network != new.network);
    if network_changed || previous_gateway.zip(environment.gateway_url().ok()).is_some_and(|(old, new)| old != new) {
        eprintln!("warning: an address has changed since the last start; run `dev env` and `dev login` again");
    }
    nodes::resume_clusters(&client).await.context("cannot start the clusters that `dev down` stopped")
}

/// Waits until the daemon's server and bidders respond, and returns the operator's client.
async fn wait_until_ready(environment: &Environment, daemon: &Process, progress: &mut Progress) -> Result<Client> {
    let started = Instant::now();
    loop {
        if daemon.wait_ended(Duration::ZERO)? {
            bail!("the environment failed to start. {}", environment.log_tail());
        }
        if let Ok(client) = environment.connect().await
            && market::check_bidders(environment).await.is_ok()
        {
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
        let daemon = process::spawn(environment, record.guest_image.as_deref(), &record.serve_flags)?;
        wait_until_ready(environment, &daemon, &mut Progress::new()).await?;
    }
    Ok(())
}

async fn down(environment: &Environment, output: Format) -> Result<ExitCode> {
    if environment.directory.try_exists()? {
        let _lock = environment.lock()?;
        let warn = |error: anyhow::Error| {
            eprintln!("warning: any remaining VMs are killed without flushing their volumes: {error:#}");
            eprintln!("note: VMs in a cloud account are not killed, and stay billed until `cloud sweep` deletes them");
        };
        restart_if_machines_remain(environment).await.unwrap_or_else(warn);
        if let Some(daemon) = process::find(environment)? {
            let mut progress = Progress::new();
            progress.update("stopping the development environment");
            nodes::stop_clusters(environment).await.unwrap_or_else(warn);
            process::stop(&daemon)?;
        }
        // Without `dev.json`, the directory may not be a development environment.
        if environment.record_file().exists() {
            nodes::destroy_machines(environment).await?;
            let openbao = environment.directory.join(crate::arguments::vault::OPENBAO_DIRECTORY);
            vault_openbao::stop_server(&openbao).context("cannot stop OpenBao")?;
        }
    }
    output.print(&json!({"running": false, "state": environment.directory.to_string_lossy()}), || {
        format!("the development environment in {} is stopped", environment.directory.display())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Logs the CLI in with the device flow. It sends the requests of a user who signs in and approves in a browser.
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
    let http = HttpClient::new(HttpOptions::loopback());
    // This runs even if the CLI is logged in, because it renews the gateway's permission to rent nodes.
    let session_cookie = sign_in(&http, &status, &handle).await.with_context(|| format!("{handle} cannot sign in"))?;
    let approve = async |pending: &PendingLogin| {
        let call = Call::procedure(&gateway_nsid("approveDeviceLogin")).json(&json!({"userCode": pending.user_code}));
        let url = status.gateway.as_url();
        let request = call.to_request(url).header(header::COOKIE, &session_cookie).header(header::ORIGIN, origin(url));
        let response = http.send(request).await?;
        ensure!(response.status.is_success(), "cannot approve the login: {}", String::from_utf8_lossy(&response.body));
        Ok(())
    };
    let login = ensure_login(store, status.gateway.clone(), None, Some(&handle.clone().into()), approve).await?;
    print_login(paths, output, store, &login, None)
}

/// Signs in to the gateway with OAuth, and returns the session cookie.
async fn sign_in(http: &HttpClient, status: &Status, handle: &Handle) -> Result<String> {
    let (login_url, input) = (status.gateway.as_url().join("/oauth/login")?, json!({"handle": handle}));
    let started = http.send(Request::post(login_url, "application/json", input.to_string())).await?;
    let body: Value = started.json().unwrap_or_default();
    let form_url = body["url"].as_str().with_context(|| format!("the gateway returned {body}"))?.parse()?;
    let callback_url = atproto_server::submit_sign_in_form(http, &form_url, handle.as_str(), &status.record.password);
    cookie(&http.send(Request::get(callback_url.await?).header(header::COOKIE, cookie(&started)?)).await?)
}

/// Returns the `name=value` of the cookie that a response sets, with its session key. The gateway reports a failure in a redirect.
fn cookie(response: &Response) -> Result<String> {
    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let location = response.header("location").unwrap_or_default();
    let cookie = cookie.with_context(|| format!("the gateway returned {} {location}", response.status))?;
    Ok(format!("{cookie}{}", gateway::session_key_in(location).unwrap_or_default()))
}
