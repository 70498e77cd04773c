//! `console`: prints a one-time link that signs the operator account in to the web console.

use crate::arguments::ConsoleOptions;
use crate::kubeconfig;
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result, anyhow};
use atproto::Url;
use atproto::xrpc::Call;
use host::{ServerKind, ServiceLayout};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use socialweb::remote::{Session, gateway_nsid};
use std::path::Path;
use std::process::ExitCode;

/// The output of `createConsoleLink`.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct ConsoleLink {
    url: Url,
    expires_at: Timestamp,
    apps_port: Option<u16>,
}

/// Runs the command. Only the link goes to stdout.
pub(crate) async fn run(paths: &Paths, output: Format, options: ConsoleOptions) -> Result<ExitCode> {
    let paths = find_server(paths, &options.root)?;
    kubeconfig::check_permission(&paths.admin_kubeconfig()?).map_err(|error| anyhow!("{error}, or with sudo"))?;
    let session = Session::local(&paths).await?;
    let link: ConsoleLink = session.call(&Call::procedure(&gateway_nsid("createConsoleLink"))).await?;
    output.print(&link, || link.url.to_string())?;
    let lifetime = link.expires_at.duration_since(Timestamp::now()) + SignedDuration::from_secs(30);
    eprintln!("Open this link in a browser. It works once, within {} minutes.", lifetime.as_mins());
    if let Some(command) = ssh_command(&link) {
        eprintln!("From another computer, first forward the ports of the console and the apps:\n  {command}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Chooses the server of `--state`, or else the user's own if it runs, or else the installed one.
fn find_server(paths: &Paths, root: &Path) -> Result<Paths> {
    if paths.explicit_state().is_some() || paths.address().is_ok_and(|file| file.exists()) {
        return Ok(paths.clone());
    }
    let layout = ServiceLayout::new(std::path::absolute(root).context("invalid --root")?, ServerKind::Gateway);
    Ok(match layout.open()? {
        Some(service) => paths.with_state(service.state_dir().to_owned()),
        None => paths.clone(),
    })
}

/// Returns `None` for a public gateway. One without HTTPS is always on loopback. The URLs have the server's ports, so
/// the local ports must be the same.
fn ssh_command(link: &ConsoleLink) -> Option<String> {
    if link.url.scheme() != "http" {
        return None;
    }
    // Only browsers are sure to resolve a name below `localhost`.
    let host = if link.url.domain().is_some() { "127.0.0.1" } else { link.url.host_str()? };
    let ports = link.url.port_or_known_default().into_iter().chain(link.apps_port);
    let forwards: Vec<String> = ports.map(|port| format!("-L {port}:{host}:{port}")).collect();
    Some(format!("ssh -N {} USER@SERVER", forwards.join(" ")))
}
