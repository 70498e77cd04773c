//! The commands `cluster backups`, `cluster restore` and `cluster purge`.

use super::backend::Backend;
use super::wait_for_new_cluster;
use crate::arguments::{ClusterBackupsOptions, ClusterPurgeOptions, ClusterRestoreOptions};
use crate::commands::transfer::TransferClient;
use crate::output::{Format, table};
use crate::program::PROGRAM;
use crate::remote::{field, printable};
use anyhow::{Context, Result, anyhow, ensure};
use api::account::owning_account;
use gateway_protocol::{ClusterBackup, INTERRUPTED_RESTORE_ANNOTATION, INTERRUPTION_LIFETIME, RestoredCluster};
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::json;

/// Returns the line of `cluster get` about a restore in place that has not taken effect.
pub(super) fn describe_interrupted_restore(cluster: &api::Cluster) -> Option<String> {
    let started_at = cluster.metadata.annotations.as_ref()?.get(INTERRUPTED_RESTORE_ANNOTATION)?;
    let started_at: jiff::Timestamp = started_at.parse().ok()?;
    if jiff::Timestamp::now().duration_since(started_at) >= INTERRUPTION_LIFETIME {
        return None;
    }
    Some(format!(
        "restore:          the restore of {started_at:.0} was interrupted, and the cluster has its earlier content; \
         repeat the command"
    ))
}

/// An owner of the backups that `--all` lists.
#[derive(Deserialize)]
struct Account {
    id: String,
    did: String,
    handle: Option<String>,
}

pub(super) async fn list(backend: &Backend, output: Format, options: ClusterBackupsOptions) -> Result<()> {
    let subject = options.account.as_ref().map(ToString::to_string);
    let mut parameters = Vec::new();
    parameters.extend(options.name.as_deref().map(|name| ("cluster", name)));
    parameters.extend(subject.as_deref().map(|account| ("subject", account)));
    if options.all {
        parameters.push(("all", "true"));
    }
    let listed = TransferClient::new(&backend.session).await?.list_backups(&parameters).await?;
    let backups: Vec<ClusterBackup> = field(&listed, "backups")?;
    let accounts = field::<Option<Vec<Account>>>(&listed, "accounts")?.unwrap_or_default();
    output.print(&backups, || {
        if backups.is_empty() {
            return "no backups".to_owned();
        }
        let mut headings = vec!["CLUSTER", "BACKUP", "CREATED", "STATE"];
        if options.all {
            headings.extend(["WORKSPACE", "ACCOUNT"]);
        }
        let rows: Vec<_> = backups.iter().map(|backup| row(backup, &accounts)).collect();
        let mut text = table(&headings, &rows);
        if options.name.is_some() && !options.all {
            for gap in backups.iter().flat_map(|backup| &backup.gaps) {
                text = format!("{text}\nNo state between {:.0} and {:.0} can be restored.", gap.from, gap.to);
            }
        }
        printable(&text)
    })
}

/// Returns the earliest moment of a cluster's continuous backup, if it has one.
pub(crate) async fn continuous_backup_start(backend: &Backend, cluster: &str) -> Result<Option<jiff::Timestamp>> {
    let backups = TransferClient::new(&backend.session).await?.cluster_backups(&[("cluster", cluster)]).await?;
    Ok(backups.iter().filter_map(|backup| backup.continuous_since).min())
}

fn row(backup: &ClusterBackup, accounts: &[Account]) -> Vec<String> {
    let mut state = match backup.continuous_since {
        _ if backup.damaged => "Damaged".to_owned(),
        Some(time) => format!("Continuous since {time:.0}"),
        None if backup.incomplete => "Incomplete".to_owned(),
        None if backup.undoes_restore => "Complete, undoes a restore".to_owned(),
        None => "Complete".to_owned(),
    };
    if let Some(time) = backup.kept_until {
        state = format!("Deleted, kept until {time:.0}");
    }
    if let Some(seconds) = backup.lag_seconds {
        let lag = SignedDuration::from_secs(i64::try_from(seconds).unwrap_or(i64::MAX));
        state = format!("{state}, {lag:#} behind");
    }
    if !backup.gaps.is_empty() {
        state = format!("{state}, {} gap(s)", backup.gaps.len());
    }
    let mut row = vec![backup.cluster.clone(), backup.id.clone(), format!("{:.0}", backup.created_at), state];
    if let Some(workspace) = &backup.workspace {
        let owner = owning_account(workspace).map_or("-", |id| {
            let account = accounts.iter().find(|account| account.id == id);
            account.map_or("(deleted)", |account| account.handle.as_ref().unwrap_or(&account.did))
        });
        row.extend([workspace.clone(), owner.to_owned()]);
    }
    row
}

pub(super) async fn purge(backend: &Backend, output: Format, options: ClusterPurgeOptions) -> Result<()> {
    let name = &options.name;
    let input = json!({"name": name, "backup": options.backup, "subject": options.account});
    let purged = TransferClient::new(&backend.session).await?.purge_cluster(input).await?;
    ensure!(
        !purged.is_empty(),
        "the server keeps no such deleted cluster {name:?}; `{PROGRAM} cluster backups` lists those that it keeps"
    );
    output.print(&json!({"purged": purged}), || format!("the deleted cluster {name} is purged"))
}

pub(super) async fn restore(backend: &Backend, output: Format, options: ClusterRestoreOptions) -> Result<()> {
    let is_in_place = options.in_place;
    let (restored, summary) = restore_from_backup(backend, options).await?;
    if is_in_place {
        return output.print(&restored, || summary);
    }
    let is_copy = restored.cluster.is_copy();
    if is_copy && let Some(url) = &restored.cluster.status.ingress_url {
        eprintln!(
            "note: the copy has the new subdomain {}; a restore with --in-place keeps the former one",
            printable(url)
        );
    }
    output.print(&restored.cluster, || summary)
}

/// Returns the restored cluster, and a text that names the backup and the way to undo the restore.
pub(crate) async fn restore_from_backup(
    backend: &Backend,
    options: ClusterRestoreOptions,
) -> Result<(RestoredCluster, String)> {
    let subject = options.account.as_ref().map(ToString::to_string);
    // The gateway checks the cluster of another account, and waits for it.
    let is_own = subject.is_none();
    let name = options.new_name.as_deref().unwrap_or(&options.name);
    let exists = is_own && backend.find(name).await?.is_some();
    let client = TransferClient::new(&backend.session).await?;
    let source = options.name.as_str();
    // The request names the backup, so that the audit log and the output can show it.
    let mut as_of = String::new();
    let backup = match options.backup.filter(|id| id != "latest") {
        Some(id) => id,
        None => {
            let mut parameters = vec![("cluster", source)];
            parameters.extend(subject.as_deref().map(|account| ("subject", account)));
            parameters.extend(options.from.as_deref().map(|workspace| ("sourceWorkspace", workspace)));
            let at = options.at.map(|time| time.to_string());
            parameters.extend(at.as_deref().map(|time| ("at", time)));
            let listed = client.cluster_backups(&parameters).await?;
            let deleted = listed.iter().find(|backup| backup.kept_until.is_some()).cloned();
            if let Some(message) = ClusterBackup::describe_ambiguity(&listed) {
                anyhow::bail!("{}", printable(&message));
            }
            let newest = ClusterBackup::default_source(listed);
            let missing = || format!("no backup has a cluster {source:?}; `{PROGRAM} cluster backups` lists them");
            let newest = newest.with_context(missing)?;
            // A backup that is newer than the deletion has a later cluster with this name.
            if let Some(deleted) = deleted
                && options.at.is_none()
            {
                ensure!(
                    deleted.id == newest.id,
                    "two clusters have had the name {source:?}; pass --backup {} for the one that was deleted at {:.0}, or \
                     --backup {} for the later one",
                    deleted.id,
                    deleted.created_at,
                    newest.id
                );
            }
            if options.at.is_some() || newest.continuous_since.is_some() {
                as_of = format!(" of {:.0}", newest.created_at);
            } else if newest.kept_until.is_some() {
                eprintln!(
                    "note: using the cluster that was deleted at {:.0}; --backup selects another",
                    newest.created_at
                );
            } else {
                eprintln!("note: using the backup of {:.0}; --backup or --at selects another", newest.created_at);
            }
            newest.id
        }
    };
    // The server checks this too, but its message cannot name the flag.
    if exists && !options.in_place {
        // A deleted cluster does not replace an existing one. A failure of this query only makes the advice less exact.
        let kept = client.cluster_backups(&[("cluster", source), ("deleted", "true")]).await.unwrap_or_default();
        let is_deleted = kept.iter().any(|deleted| deleted.id == backup);
        let alternative = if is_deleted { "" } else { ", or replace its content with --in-place" };
        anyhow::bail!("cluster {name:?} already exists; choose a new name with --as{alternative}");
    }
    let mut parameters = json!({
        "source": source,
        "backup": backup,
        "name": name,
        "inPlace": options.in_place.then_some(true),
        "stopped": options.stopped,
        "defaultSettings": options.default_settings,
        "allowMissingVolumes": options.allow_missing_volumes,
        "subject": subject,
        "sourceWorkspace": options.from,
    });
    options.copy.add_to(&mut parameters);
    let output = client.restore_cluster(parameters).await?;
    let is_copy = name != source || output["copy"] == true;
    let replaces_cluster = exists || output["replaced"] == true;
    let mut restored: RestoredCluster =
        serde_json::from_value(output).context("the response is not a restored cluster")?;
    if is_copy {
        super::isolation::print_copy_note(name, options.copy);
    } else if restored.cluster.is_private() && options.copy.access.is_none() && !replaces_cluster {
        eprintln!(
            "note: the source was private, or its newest backup cannot be read; `{PROGRAM} cluster update {name} \
             --access public` makes the restored cluster public"
        );
    }
    let mut undo_hint = String::new();
    if let Some(id) = &restored.undo_backup {
        let flag = options.account.as_ref().map(|account| format!(" --account {account}")).unwrap_or_default();
        let command = format!("cluster restore {name}{flag} --in-place --backup {id}");
        undo_hint = printable(&format!("\nbackup {id} has the replaced content; to undo, run `{command}`"));
    }
    if restored.cluster.is_running() && !restored.cluster.is_offline() && is_own {
        let ready = wait_for_new_cluster(backend, name, restored.cluster.clone()).await;
        restored.cluster = ready.map_err(|error| anyhow!("the cluster is restored, but {error:#}{undo_hint}"))?;
    }
    let phase = restored.cluster.display_phase();
    let mut summary = printable(&format!("cluster {name} is restored from backup {backup}{as_of}, and is {phase}"));
    if restored.cluster.is_private() {
        summary.push_str("; it is private");
    }
    if let Some(time) = restored.cluster.expires_at() {
        summary = format!("{summary}; it expires at {time:.0}");
    }
    Ok((restored, summary + &undo_hint))
}
