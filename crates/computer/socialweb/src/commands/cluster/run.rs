//! `cluster run`: runs a command with the kubeconfig of a temporary cluster, and then deletes the cluster.

mod diagnostics;

use super::backend::{Backend, SHORT_LIFETIME_SECS, client_inside};
use super::delete::wait_until_deleted;
use super::load::LocalImage;
use super::temporary::TemporaryCluster;
use super::wait_until_ready;
use crate::arguments::access::CopyFlags;
use crate::arguments::cluster::RunOptions;
use crate::commands::signals::Signals;
use crate::kubeconfig;
use crate::platform::TEMP_VARIABLE;
use crate::remote::printable;
use anyhow::{Context, Result};
use api::Cluster;
use controller_runtime::Client;
use jiff::Timestamp;
use std::ffi::OsString;
use std::io::{ErrorKind, Write};
use std::process::{Command, ExitCode};
use std::time::Duration;
use tempfile::TempPath;

const CLUSTER_VARIABLE: &str = "SOCIALWEB_TEST_CLUSTER";
/// The server finishes a slower deletion without the client.
const DELETION_TIMEOUT: Duration = Duration::from_secs(15);
/// The exit codes with which shells report that they cannot start a program.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The access to a cluster that is ready for the command.
struct Prepared {
    client: Client,
    /// The file is removed when this is dropped.
    kubeconfig: TempPath,
}

pub(super) async fn run(
    backend: &Backend,
    options: RunOptions,
    settings: Cluster,
    copy: CopyFlags,
) -> Result<ExitCode> {
    let RunOptions { fork_of, expires_after, images, command, .. } = options;
    let images = images.iter().map(|image| LocalImage::open(image)).collect::<Result<Vec<_>>>()?;
    let signals = Signals::new().context("cannot handle signals")?;
    let request = TemporaryCluster {
        name: None,
        fork_of: fork_of.as_deref(),
        lifetime_secs: expires_after,
        settings,
        copy,
        stays_awake: true,
    };
    let mut creation = std::pin::pin!(request.create(backend));
    let cluster = match signals.unless_received(&mut creation).await {
        Ok(created) => created?,
        Err(exit_code) => {
            eprintln!(
                "waiting for the new cluster, to delete it; after another interruption, it stays until it expires"
            );
            if let Ok(Ok(cluster)) = signals.unless_received(creation).await {
                clean_up(backend, &cluster, &signals).await;
            }
            return Ok(exit_code);
        }
    };
    let result = match signals.unless_received(prepare(backend, &cluster, expires_after, images)).await {
        Ok(Ok(prepared)) => run_command(&cluster, prepared, &command, &signals).await,
        Ok(Err(error)) => Err(error),
        Err(exit_code) => Ok(exit_code),
    };
    if cluster.blocks_outbound() {
        let _ = signals
            .unless_received(super::isolation::print_blocked_connections(backend, name_of(&cluster), false))
            .await;
    }
    clean_up(backend, &cluster, &signals).await;
    result
}

fn name_of(cluster: &Cluster) -> &str {
    cluster.metadata.name.as_deref().unwrap_or_default()
}

async fn prepare(
    backend: &Backend,
    cluster: &Cluster,
    lifetime_secs: u32,
    images: Vec<LocalImage>,
) -> Result<Prepared> {
    let name = name_of(cluster);
    let cluster = wait_until_ready(backend, name, cluster.clone()).await?;
    let access = backend.issue(name, Some(lifetime_secs.max(SHORT_LIFETIME_SECS))).await?.access;
    let text = kubeconfig::render(name, &access.url, &access.ca_pem, "admin", &access.credential);
    // Only the user can read a temporary file.
    let file = tempfile::Builder::new().prefix("socialweb-").suffix(".kubeconfig").tempfile();
    let mut file = file.with_context(|| format!("cannot create a temporary file; set {TEMP_VARIABLE}"))?;
    file.write_all(text.as_bytes()).context("cannot write the kubeconfig")?;
    let client = client_inside(&cluster, access)?;
    for image in images {
        image.load(backend, name, &client).await?;
    }
    Ok(Prepared { client, kubeconfig: file.into_temp_path() })
}

async fn run_command(cluster: &Cluster, prepared: Prepared, words: &[OsString], signals: &Signals) -> Result<ExitCode> {
    let (program, arguments) = words.split_first().context("name a command after --")?;
    let name = name_of(cluster);
    let expires_at = cluster.expires_at().context("the server has created the cluster without an expiry")?;
    eprintln!("cluster {} is Ready, and expires at {expires_at:.0}", printable(name));
    let mut command = Command::new(program);
    command.args(arguments).env("KUBECONFIG", prepared.kubeconfig.as_os_str()).env(CLUSTER_VARIABLE, name);
    let child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("error: cannot run {}: {error}", program.display());
            return Ok(ExitCode::from(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE }));
        }
    };
    let exit = signals.pass_on_to(child).await.context("cannot wait for the command")?;
    if exit.code != 0 && !exit.is_interrupted {
        if Timestamp::now() >= expires_at {
            eprintln!("the cluster expired before the command ended; pass a longer --expires-after");
        } else {
            // A signal ends only the report.
            let _ = signals.unless_received(diagnostics::print(&prepared.client)).await;
        }
    }
    Ok(ExitCode::from(exit.code))
}

/// A failure does not replace the command's exit code, because the cluster expires anyway.
async fn clean_up(backend: &Backend, cluster: &Cluster, signals: &Signals) {
    let name = name_of(cluster);
    if let Err(error) = delete_unless_replaced(backend, cluster).await {
        eprintln!("warning: {}", printable(&format!("cluster {name} remains until it expires: {error:#}")));
        return;
    }
    let deletion = tokio::time::timeout(DELETION_TIMEOUT, wait_until_deleted(backend, name, cluster));
    let state = match signals.unless_received(deletion).await {
        Ok(Ok(Ok(_))) => "deleted",
        _ => "being deleted",
    };
    eprintln!("cluster {} is {state}", printable(name));
}

/// After the cluster's expiry, another job may have taken its name.
async fn delete_unless_replaced(backend: &Backend, cluster: &Cluster) -> Result<()> {
    let name = name_of(cluster);
    if backend.find(name).await?.is_some_and(|current| current.metadata.uid == cluster.metadata.uid) {
        backend.delete_if_present(name, false).await?;
    }
    Ok(())
}
