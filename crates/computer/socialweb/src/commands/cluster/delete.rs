//! `cluster delete`: asks before it deletes volumes or snapshots, deletes the cluster, removes its kubeconfig contexts, and
//! tells how to restore it.

use super::backend::{Backend, Issued, SHORT_LIFETIME_SECS, client_inside};
use super::{RELEASE_TIMEOUT, poll_interval, release_hint};
use crate::commands::transfer::TransferClient;
use crate::kubeconfig::{self, ClusterIdentity};
use crate::output::{Format, Progress};
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::{Context, Result, bail, ensure};
use api::{Cluster, NOT_SAVED, SAVING_CONDITION};
use controller_runtime::{ApiKind, Client, ListOptions};
use gateway_protocol::ClusterBackup;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const MAX_LISTED_VOLUMES: usize = 10;
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Flags {
    pub(super) no_wait: bool,
    pub(super) yes: bool,
    pub(super) ignore_not_found: bool,
    pub(super) purge: bool,
}

pub(super) async fn run(backend: &Backend, output: Format, name: &str, flags: Flags) -> Result<()> {
    let Flags { no_wait, yes, ignore_not_found, purge } = flags;
    let found = if ignore_not_found { backend.find(name).await? } else { Some(backend.get(name).await?) };
    let Some(cluster) = found else {
        return output.print(&json!({"notFound": name}), || format!("there is no cluster {name}"));
    };
    let is_interactive = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    if is_interactive && !yes && cluster.metadata.deletion_timestamp.is_none() {
        confirm(backend, name, &cluster).await?;
    }
    backend.delete_if_present(name, purge).await?;
    // A restored cluster needs new kubeconfigs, so the contexts are useless even if the wait fails.
    remove_contexts(&backend.context_name(name), &cluster);
    let may_be_kept = !cluster.is_temporary() && !cluster.status.volumes.is_empty();
    if no_wait {
        if may_be_kept {
            print_way_back(name);
        }
        return output.print(&json!({"deleting": name}), || format!("cluster {name} is being deleted"));
    }
    let mut result = json!({"deleted": name});
    if let Some(message) = wait_until_deleted(backend, name, &cluster).await? {
        eprintln!("warning: cluster {name} was not saved: {}", printable(&message));
        result["notSaved"] = message.into();
    }
    match find_kept(backend, name, &cluster).await {
        Ok(Some(kept)) if purge => {
            let client = TransferClient::new(&backend.session).await?;
            client.purge_cluster(json!({"name": name, "backup": kept.id})).await.with_context(|| not_purged(name))?;
        }
        Ok(Some(kept)) => {
            result["keptUntil"] = json!(kept.kept_until);
            print_way_back(name);
        }
        Ok(None) if may_be_kept && !purge => {
            eprintln!("warning: the server has not kept cluster {name} for a restore; its log has the cause");
        }
        Err(error) if may_be_kept && purge => return Err(error.context(not_purged(name))),
        // A token, or a member of only this cluster, may not list the account's deleted clusters.
        Err(_) if may_be_kept => print_way_back(name),
        Ok(None) | Err(_) => {}
    }
    output.print(&result, || format!("cluster {name} is deleted"))
}

/// Returns the state in which the server keeps a cluster whose deletion has finished.
async fn find_kept(backend: &Backend, name: &str, deleted: &Cluster) -> Result<Option<ClusterBackup>> {
    let Some(logical_cluster) = deleted.status.logical_cluster.as_deref() else { return Ok(None) };
    if deleted.is_temporary() {
        return Ok(None);
    }
    let listed =
        TransferClient::new(&backend.session).await?.cluster_backups(&[("cluster", name), ("deleted", "true")]).await?;
    Ok(listed.into_iter().find(|backup| backup.kept_until.is_some() && backup.id.ends_with(logical_cluster)))
}

fn print_way_back(name: &str) {
    eprintln!(
        "note: for 7 days, `{PROGRAM} cluster restore {name} --in-place` brings it back; `cluster purge {name}` frees its \
         storage now"
    );
}

fn not_purged(name: &str) -> String {
    format!("cluster {name} is deleted, but not purged; an admin of the account can run `cluster purge {name}`")
}

/// Asks the user, unless the cluster is known to have no volumes and no snapshots.
async fn confirm(backend: &Backend, name: &str, cluster: &Cluster) -> Result<()> {
    let volumes = list_volumes(backend, name, cluster).await;
    let Some(question) = question(name, volumes.as_deref()) else { return Ok(()) };
    eprint!("{} [y/N] ", printable(&question));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(
        matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"),
        "cluster {name:?} was not deleted; answer `y`, or pass --yes"
    );
    ensure!(
        backend.get(name).await?.metadata.uid == cluster.metadata.uid,
        "cluster {name:?} was replaced in the meantime, and the new one was not deleted"
    );
    Ok(())
}

/// Describes each volume and snapshot. Returns `None` if they are unknown, for example because the cluster is stopped.
async fn list_volumes(backend: &Backend, name: &str, cluster: &Cluster) -> Option<Vec<String>> {
    let Issued { access, serial, .. } = backend.issue(name, Some(SHORT_LIFETIME_SECS)).await.ok()?;
    let list = async {
        let client = client_inside(cluster, access).ok()?;
        let volumes = client.list::<PersistentVolume>("", &ListOptions::default()).await.ok()?;
        let snapshots = list_snapshots(&client).await?;
        Some(volumes.iter().map(describe_volume).chain(snapshots.iter().map(describe_snapshot)).collect())
    };
    let volumes = tokio::time::timeout(LIST_TIMEOUT, list).await.ok().flatten();
    if let Some(serial) = serial {
        // The key is discarded, so a failure is harmless.
        let _ = backend.revoke_kubeconfig(name, &serial).await;
    }
    volumes
}

/// Lists the VolumeSnapshotContents, which also include retained snapshots.
async fn list_snapshots(client: &Client) -> Option<Vec<Value>> {
    let kind = ApiKind {
        group: "snapshot.storage.k8s.io".into(),
        version: "v1".into(),
        kind: "VolumeSnapshotContent".into(),
        plural: "volumesnapshotcontents".into(),
        namespaced: false,
    };
    client.dynamic(kind).list("", &ListOptions::default()).await.ok()
}

fn question(name: &str, volumes: Option<&[String]>) -> Option<String> {
    let Some(volumes) = volumes else {
        return Some(format!("Delete cluster {name} and the data on all of its volumes?"));
    };
    let mut lines: Vec<_> = volumes.iter().take(MAX_LISTED_VOLUMES).cloned().collect();
    if volumes.len() > MAX_LISTED_VOLUMES {
        lines.push(format!("and {} more", volumes.len() - MAX_LISTED_VOLUMES));
    }
    let list = lines.join("\n  ");
    (!lines.is_empty())
        .then(|| format!("Cluster {name} has these volumes:\n  {list}\nDelete the cluster and their data?"))
}

/// Returns a volume's claim, or its name if it has none, and its size.
fn describe_volume(volume: &PersistentVolume) -> String {
    let spec = volume.spec.as_ref();
    let claim = spec.and_then(|spec| spec.claim_ref.as_ref());
    let claim_name = claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)));
    let name = claim_name.or_else(|| volume.metadata.name.clone()).unwrap_or_default();
    match spec.and_then(|spec| spec.capacity.as_ref()?.get("storage")) {
        Some(size) => format!("{name} ({})", size.0),
        None => name,
    }
}

/// Returns the VolumeSnapshot that a VolumeSnapshotContent belongs to.
fn describe_snapshot(content: &Value) -> String {
    let reference = &content["spec"]["volumeSnapshotRef"];
    let [namespace, name] = ["namespace", "name"].map(|field| reference[field].as_str().unwrap_or_default());
    format!("{namespace}/{name} (snapshot)")
}

/// A failure is only a warning, because the cluster is already being deleted.
fn remove_contexts(context: &str, cluster: &Cluster) {
    let (Some(url), Some(logical_cluster)) = (&cluster.status.url, &cluster.status.logical_cluster) else { return };
    for file in kubeconfig::default_files() {
        match kubeconfig::remove_from_file(&file, &ClusterIdentity { url, context, logical_cluster }) {
            Ok(removed) => {
                for context in removed {
                    eprintln!("removed the context {} from {}", printable(&context), file.display());
                }
            }
            Err(error) => eprintln!("warning: cannot remove the cluster's context from {}: {error:#}", file.display()),
        }
    }
}

/// Returns the server's message if its continuous backup lacks the last writes of the cluster.
pub(super) async fn wait_until_deleted(backend: &Backend, name: &str, deleted: &Cluster) -> Result<Option<String>> {
    let started = Instant::now();
    let mut not_saved = None;
    let mut progress = Progress::new();
    while let Some(cluster) =
        backend.find_visible(name).await?.filter(|cluster| cluster.metadata.uid == deleted.metadata.uid)
    {
        let refused = cluster.status.conditions.iter().find(|condition| condition.reason == "TeardownRefused");
        if let Some(condition) = refused {
            bail!("cluster {name:?} cannot be deleted: {}", printable(&condition.message));
        }
        if started.elapsed() > RELEASE_TIMEOUT {
            bail!("cluster {name:?} still exists after {RELEASE_TIMEOUT:?}; {}", release_hint(&cluster));
        }
        let has_nodes = cluster.status.nodes.is_some_and(|nodes| nodes > 0);
        let mut step = if has_nodes { "releasing the nodes of" } else { "removing" };
        if let Some(saving) = cluster.status.conditions.iter().find(|condition| condition.type_ == SAVING_CONDITION) {
            if saving.status == "True" {
                step = "backing up the last writes of";
            } else if saving.reason == NOT_SAVED {
                not_saved = Some(saving.message.clone());
            }
        }
        progress.update(&format!("{step} {name}"));
        tokio::time::sleep(poll_interval(started)).await;
    }
    Ok(not_saved)
}
