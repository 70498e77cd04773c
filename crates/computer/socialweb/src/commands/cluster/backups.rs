//! The commands `cluster backups`, `cluster restore` and `cluster purge`.

use super::backend::Backend;
use super::copies::client;
use super::wait_for_new_cluster;
use crate::arguments::{ClusterBackupsOptions, ClusterPurgeOptions, ClusterRestoreOptions};
use crate::commands::account::find_workspace;
use crate::output::{Format, table};
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::printable;
use anyhow::{Context, Result, anyhow, bail, ensure};
use api::Workspace;
use api::account::{owning_account, workspace_path};
use atproto::AtIdentifier;
use controller_runtime::{Client, ListOptions};
use gateway_protocol::{ClusterBackup, INTERRUPTED_RESTORE_ANNOTATION, INTERRUPTION_LIFETIME, RestoredCluster};
use jiff::SignedDuration;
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

/// The account that `--account` names.
struct Account {
    id: String,
    /// The client of its workspace.
    backend: Backend,
    is_denied: bool,
}

/// Returns the client of the root workspace, which `flag` needs.
fn operator<'a>(backend: &'a Backend, flag: &str) -> Result<&'a Client> {
    match backend {
        Backend::Local(root) => Ok(root),
        Backend::Gateway(_) => {
            bail!("{flag} is for the operator; run socialweb-computer on the server's host, with --local")
        }
    }
}

async fn find_account(backend: &Backend, account: Option<&AtIdentifier>) -> Result<Option<Account>> {
    let Some(account) = account else { return Ok(None) };
    let root = operator(backend, "--account")?;
    let workspace = find_workspace(root, account).await?;
    let path = workspace_path(workspace.metadata.name.as_deref().unwrap_or_default());
    let is_denied = workspace.denial().is_some();
    let id = workspace.spec.cluster.with_context(|| format!("{account} has no workspace"))?;
    Ok(Some(Account { id, backend: Backend::Local(root.cluster(path)), is_denied }))
}

pub(super) async fn list(
    backend: &Backend,
    paths: &Paths,
    output: Format,
    options: ClusterBackupsOptions,
) -> Result<()> {
    let account = find_account(backend, options.account.as_ref()).await?;
    let mut parameters = Vec::new();
    let mut workspaces = Vec::new();
    parameters.extend(options.name.as_deref().map(|name| ("cluster", name)));
    parameters.extend(account.as_ref().map(|account| ("workspace", account.id.as_str())));
    if options.all {
        workspaces = operator(backend, "--all")?.list::<Workspace>("", &ListOptions::default()).await?;
        parameters.push(("all", "true"));
    }
    let backups = client(backend, paths).await?.cluster_backups(&parameters).await?;
    output.print(&backups, || {
        if backups.is_empty() {
            return "no backups".to_owned();
        }
        let mut headings = vec!["CLUSTER", "BACKUP", "CREATED", "STATE"];
        if options.all {
            headings.extend(["WORKSPACE", "ACCOUNT"]);
        }
        let rows: Vec<_> = backups.iter().map(|backup| row(backup, &workspaces)).collect();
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
pub(crate) async fn continuous_backup_start(
    backend: &Backend,
    paths: &Paths,
    cluster: &str,
) -> Result<Option<jiff::Timestamp>> {
    let backups = client(backend, paths).await?.cluster_backups(&[("cluster", cluster)]).await?;
    Ok(backups.iter().filter_map(|backup| backup.continuous_since).min())
}

fn row(backup: &ClusterBackup, workspaces: &[Workspace]) -> Vec<String> {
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
            let account = workspaces.iter().find(|account| account.spec.cluster.as_deref() == Some(id));
            account.and_then(|account| account.handle().or(account.did())).unwrap_or("(deleted)")
        });
        row.extend([workspace.clone(), owner.to_owned()]);
    }
    row
}

pub(super) async fn purge(
    backend: &Backend,
    paths: &Paths,
    output: Format,
    options: ClusterPurgeOptions,
) -> Result<()> {
    let name = &options.name;
    let account = find_account(backend, options.account.as_ref()).await?;
    let workspace = account.as_ref().map(|account| account.id.as_str());
    let purged = client(backend, paths).await?.purge_cluster(name, options.backup.as_deref(), workspace).await?;
    ensure!(
        !purged.is_empty(),
        "the server keeps no such deleted cluster {name:?}; `{PROGRAM} cluster backups` lists those that it keeps"
    );
    output.print(&json!({"purged": purged}), || format!("the deleted cluster {name} is purged"))
}

pub(super) async fn restore(
    backend: &Backend,
    paths: &Paths,
    output: Format,
    options: ClusterRestoreOptions,
) -> Result<()> {
    let is_in_place = options.in_place;
    let (restored, summary) = restore_from_backup(backend, paths, options).await?;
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
    paths: &Paths,
    options: ClusterRestoreOptions,
) -> Result<(RestoredCluster, String)> {
    let account = find_account(backend, options.account.as_ref()).await?;
    let target = account.as_ref().map_or(backend, |account| &account.backend);
    let name = options.new_name.as_deref().unwrap_or(&options.name);
    let replaces_cluster = options.in_place && target.find(name).await?.is_some();
    if let Some(Account { id, is_denied: true, .. }) = &account
        && !replaces_cluster
    {
        bail!(
            "a suspended or revoked account cannot get a new cluster; run `admin account resume` first, or replace \
             --account with `--from {id}` to restore the cluster into root"
        );
    }
    if options.from.is_some() {
        operator(backend, "--from")?;
    }
    let workspace = account.as_ref().map(|account| account.id.as_str());
    let client = client(backend, paths).await?;
    let source = options.name.as_str();
    // The request names the backup, so that the audit log and the output can show it.
    let mut as_of = String::new();
    let backup = match options.backup.filter(|id| id != "latest") {
        Some(id) => id,
        None => {
            let mut parameters = vec![("cluster", source)];
            parameters.extend(options.from.as_deref().or(workspace).map(|workspace| ("workspace", workspace)));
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
    ensure!(
        options.in_place || target.find(name).await?.is_none(),
        "cluster {name:?} already exists; choose a new name with --as, or replace its content with --in-place"
    );
    let mut parameters = json!({
        "source": source,
        "backup": backup,
        "name": name,
        "inPlace": options.in_place.then_some(true),
        "stopped": options.stopped,
        "defaultSettings": options.default_settings,
        "allowMissingVolumes": options.allow_missing_volumes,
        "workspace": workspace,
        "sourceWorkspace": options.from,
    });
    options.copy.add_to(&mut parameters);
    let is_copy =
        name != source || options.from.as_deref().is_some_and(|from| from != workspace.unwrap_or(api::account::ROOT));
    if is_copy || options.copy.isolation.change().outbound == Some(api::outbound::Outbound::Block) {
        super::isolation::check_server(backend, options.copy).await?;
    }
    let mut restored = client.restore_cluster(&parameters).await?;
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
    let is_denied = account.as_ref().is_some_and(|account| account.is_denied);
    if restored.cluster.is_running() && !restored.cluster.is_offline() && !is_denied {
        let ready = wait_for_new_cluster(target, name, restored.cluster.clone()).await;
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
