//! Refuses a switch to a release that cannot open private clusters, while the server has one.
//!
//! Such a release cannot revoke the kubeconfigs of those clusters, so the removal of a member would fail.

use crate::commands::abuse::list_clusters;
use crate::kubeconfig;
use crate::paths::Paths;
use crate::remote::printable;
use anyhow::Context;
use std::time::Duration;

const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_NAMED_CLUSTERS: usize = 20;

/// Asks the running server. `allow_unknown` accepts a server that does not answer, which a rollback may have to replace.
pub(super) fn require_none(paths: &Paths, allow_unknown: bool) -> Result<(), String> {
    let listed = crate::block_on(async {
        tokio::time::timeout(LIST_TIMEOUT, list(paths)).await.context("the server does not answer")?
    });
    match listed {
        Ok(names) if names.is_empty() => Ok(()),
        Ok(names) => Err(describe(&names)),
        Err(error) if allow_unknown => {
            eprintln!("warning: this release cannot open private clusters, and they cannot be listed: {error:#}");
            Ok(())
        }
        Err(error) => Err(format!(
            "Its private clusters cannot be listed: {error:#}\nStart it with `service restart gateway`, or pass \
             --allow-format-change. Any private cluster is then unavailable, and members with its kubeconfigs cannot be \
             removed"
        )),
    }
}

async fn list(paths: &Paths) -> anyhow::Result<Vec<String>> {
    let root = kubeconfig::client(&paths.admin_kubeconfig()?)?;
    let (clusters, workspaces) = list_clusters(&root).await?;
    let mut names = Vec::new();
    for (cluster, workspace) in clusters.iter().zip(&workspaces) {
        if cluster.is_private() {
            let name = cluster.metadata.name.as_deref().unwrap_or_default();
            names.push(format!("{name} in {}", workspace.cluster_name()));
        }
    }
    Ok(names)
}

fn describe(names: &[String]) -> String {
    let mut named = names[..names.len().min(MAX_NAMED_CLUSTERS)].join(", ");
    if names.len() > MAX_NAMED_CLUSTERS {
        named = format!("{named}, and {} more", names.len() - MAX_NAMED_CLUSTERS);
    }
    format!(
        "These clusters are private: {}. Their owners must first run `cluster delete NAME`, or `cluster update NAME \
         --access public`",
        printable(&named)
    )
}
