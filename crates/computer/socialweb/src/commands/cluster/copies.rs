//! The commands `cluster fork`, `cluster export` and `cluster import`.

use super::backend::Backend;
use super::temporary::TemporaryCluster;
use super::{expiry_note, isolation, wait_for_new_cluster};
use crate::arguments::access::CopyFlags;
use crate::arguments::{ExportOptions, ForkOptions, ImportOptions};
use crate::commands::transfer::TransferClient;
use crate::output::Format;
use crate::remote::printable;
use anyhow::{Context, Result};
use api::Cluster;
use serde_json::json;
use std::time::Instant;

pub(super) async fn fork(backend: &Backend, output: Format, options: ForkOptions) -> Result<()> {
    if let Some(lifetime_secs) = options.expires_after {
        let started = Instant::now();
        let request = TemporaryCluster {
            name: Some(&options.name),
            fork_of: Some(&options.source),
            lifetime_secs,
            copy: options.copy,
            ..Default::default()
        };
        let cluster = request.create(backend).await?;
        return report(backend, output, &options.name, cluster, options.copy, started).await;
    }
    // This request has better errors for a missing cluster and an ended login.
    backend.get(&options.source).await?;
    let client = TransferClient::new(&backend.session).await?;
    let started = Instant::now();
    let cluster = client.fork(&options.source, &options.name, options.stopped, options.copy).await?;
    report(backend, output, &options.name, cluster, options.copy, started).await
}

pub(super) async fn export(backend: &Backend, output: Format, options: ExportOptions) -> Result<()> {
    let ExportOptions { name, file } = options;
    backend.get(&name).await?;
    let saved = TransferClient::new(&backend.session).await?.export(&name, &file).await?;
    output.print(&json!({"cluster": name, "file": file, "bytes": saved.bytes}), || {
        format!(
            "wrote {} ({} KiB) and verified its checksum\n\
             It is not encrypted, and contains the cluster's Secrets, vault and volumes.",
            file.display(),
            saved.bytes.div_ceil(1 << 10)
        )
    })
}

pub(super) async fn import(backend: &Backend, output: Format, options: ImportOptions) -> Result<()> {
    let ImportOptions { file, name, stopped, default_settings, copy } = options;
    anyhow::ensure!(backend.find(&name).await?.is_none(), "clusters.{} {name:?} already exists", api::GROUP);
    let client = TransferClient::new(&backend.session).await?;
    let started = Instant::now();
    let imported = client.import(&file, &name, stopped, default_settings, copy).await;
    let (cluster, notes) = imported.with_context(|| format!("cannot import {}", file.display()))?;
    notes.iter().for_each(|note| eprintln!("note: {}", printable(note)));
    report(backend, output, &name, cluster, copy, started).await
}

async fn report(
    backend: &Backend,
    output: Format,
    name: &str,
    mut cluster: Cluster,
    copy: CopyFlags,
    started: Instant,
) -> Result<()> {
    isolation::print_copy_note(name, copy);
    if cluster.is_running() {
        cluster = wait_for_new_cluster(backend, name, cluster).await?;
    }
    let milliseconds = started.elapsed().as_secs_f64() * 1000.0;
    output.print(&cluster, || {
        format!("cluster {name} is {}, after {milliseconds:.1} ms{}", cluster.display_phase(), expiry_note(&cluster))
    })
}
