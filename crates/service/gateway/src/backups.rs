//! The methods that list the scheduled backups of an account's clusters, restore a cluster from one, and purge a
//! deleted cluster. The operator can call them for another account.

use crate::auth::Caller;
use crate::cluster::{ClusterName, Phase, name_of};
use crate::methods::operator::{find_subject, list_workspaces};
use crate::methods::{Call, omit_nulls};
use crate::transfers::{CopyOptions, output, spec_filter, transfers};
use crate::{Account, CliHint as _, Error, ErrorKind, Result};
use api::Cluster;
use api::access::AccessMode;
use api::account::{is_workspace, owning_account, workspace_name, workspace_of};
use api::outbound::Outbound;
use atproto::AtIdentifier;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The parameters of the restore of one cluster.
#[derive(Clone, Debug, Default)]
pub struct RestoreRequest {
    /// The cluster's name in the backup.
    pub source: String,
    /// The backup's ID. The default is the newest backup that has the cluster.
    pub backup: Option<String>,
    /// The new cluster's name. The default is `source`.
    pub name: Option<String>,
    /// Whether the new cluster has `spec.running: false`.
    pub stopped: bool,
    /// Whether to continue if the backup lacks one of the cluster's volumes.
    pub allow_missing_volumes: bool,
    /// The visitors that the new cluster admits. By default, a copy is private, and a cluster that returns under its own
    /// name is private if it was or has become so.
    pub access: Option<AccessMode>,
    /// Whether the new cluster may open outside connections. By default, a copy may not.
    pub outbound: Option<Outbound>,
    /// Whether the new cluster's CronJobs get `spec.suspend: true`. By default, those of a copy do.
    pub suspend_cron_jobs: Option<bool>,
}

/// The backups that a request reads.
#[derive(Clone, Copy, Debug)]
pub struct BackupScope<'a> {
    /// The account that gets a restored cluster.
    pub account: &'a Account,
    /// The logical cluster of the workspace that had the cluster. The default is the account's.
    pub source_workspace: Option<&'a str>,
    /// Whether the operator asks. Their restores are not rate limited, and their errors can name the backup storage.
    pub is_for_operator: bool,
}

/// The parameters with which the operator selects the backups of another account.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Selection {
    subject: Option<AtIdentifier>,
    source_workspace: Option<String>,
}

impl Selection {
    /// Checks the caller's rights, and returns the selected account.
    async fn account(&self, caller: &Caller) -> Result<Account> {
        if self.subject.is_some() || self.source_workspace.is_some() {
            check_operator(caller)?;
        }
        if self.source_workspace.as_deref().is_some_and(|workspace| !is_workspace(workspace)) {
            return Err(Error::invalid(
                "the source workspace must be root, or the ID that the list of all backups shows",
            ));
        }
        match &self.subject {
            Some(subject) => find_subject(&caller.gateway, subject).await,
            None => Ok(caller.account.clone()),
        }
    }

    fn scope<'a>(&'a self, caller: &Caller, account: &'a Account) -> BackupScope<'a> {
        let is_for_operator = caller.is_operator_account_sign_in();
        BackupScope { account, source_workspace: self.source_workspace.as_deref(), is_for_operator }
    }
}

/// A restore can publish or replace a cluster's data, to which an `--operator-account` has no access.
fn check_operator(caller: &Caller) -> Result<()> {
    if caller.is_operator_account_sign_in() {
        return Ok(());
    }
    Err(ErrorKind::Forbidden.with("only the operator account can use the backups of other accounts"))
}

/// `listBackups`.
pub(crate) async fn list(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct List {
        cluster: Option<ClusterName>,
        at: Option<Timestamp>,
        #[serde(default)]
        deleted: bool,
        #[serde(default)]
        all: bool,
    }
    let List { cluster, at, deleted, all } = input.parse()?;
    let selection: Selection = input.parse()?;
    if selection.source_workspace.is_some() && deleted {
        return Err(Error::invalid("`sourceWorkspace` and `deleted` cannot be combined"));
    }
    if all {
        if at.is_some() || selection.subject.is_some() || selection.source_workspace.is_some() {
            return Err(Error::invalid("`all` cannot be combined with `at`, `subject` or `sourceWorkspace`"));
        }
        return list_all(&caller, cluster.as_deref(), deleted).await;
    }
    let account = selection.account(&caller).await?;
    let scope = selection.scope(&caller, &account);
    let transfers = transfers(&caller.gateway)?;
    let backups = match (cluster.as_deref(), at) {
        (cluster, None) if deleted => transfers.list_deleted(&account, cluster).await?,
        (cluster, None) => transfers.list_backups(scope, cluster).await?,
        (Some(cluster), Some(time)) => vec![transfers.find_moment(scope, cluster, time).await?],
        (None, Some(_)) => return Err(ErrorKind::InvalidRequest.with("`at` needs `cluster`")),
    };
    Ok(json!({"backups": backups}))
}

/// Lists the backups of all workspaces, and those of their accounts that still exist.
async fn list_all(caller: &Caller, cluster: Option<&str>, only_deleted: bool) -> Result<Value> {
    check_operator(caller)?;
    let backups = transfers(&caller.gateway)?.list_all_backups(cluster, only_deleted).await?;
    let ids: BTreeSet<&str> =
        backups.iter().filter_map(|backup| owning_account(backup.workspace.as_deref()?)).collect();
    let mut accounts = Vec::new();
    for workspace in list_workspaces(&caller.gateway).await? {
        if let Some(id) = workspace.spec.cluster.as_deref().filter(|id| ids.contains(id)) {
            accounts.push(omit_nulls(json!({"id": id, "did": workspace.did(), "handle": workspace.handle()})));
        }
    }
    Ok(json!({"backups": backups, "accounts": accounts}))
}

/// `purgeCluster`.
pub(crate) async fn purge(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Purge {
        name: ClusterName,
        backup: Option<String>,
        subject: Option<AtIdentifier>,
    }
    let Purge { name, backup, subject } = input.parse()?;
    let selection = Selection { subject, source_workspace: None };
    let account = selection.account(&caller).await?;
    let purged = transfers(&caller.gateway)?.purge_deleted(&account, &name, backup.as_deref()).await?;
    Ok(json!({"purged": purged}))
}

/// `restoreCluster`.
pub(crate) async fn restore(Call { mut caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Restore {
        source: ClusterName,
        backup: Option<String>,
        name: Option<ClusterName>,
        #[serde(default)]
        default_settings: bool,
        #[serde(default)]
        allow_missing_volumes: bool,
        #[serde(default)]
        in_place: bool,
    }
    let Restore { source, backup, name, default_settings, allow_missing_volumes, in_place } = input.parse()?;
    let CopyOptions { stopped, access, outbound, suspend_cron_jobs, .. } = input.parse()?;
    let selection: Selection = input.parse()?;
    let account = selection.account(&caller).await?;
    let scope = selection.scope(&caller, &account);
    let _permit = caller.admit_transfer()?;
    let filter = spec_filter(&caller, default_settings, "backup", "restore");
    // The lookups and the URL in the output are those of the selected account.
    caller.account = account.clone();

    let source = source.to_string();
    let name = name.as_deref().map(str::to_owned);
    let target = name.clone().unwrap_or_else(|| source.clone());
    let is_renamed = target != source;
    let replaces_cluster = in_place && caller.find_cluster(&target).await?.is_some();
    let is_denied = caller.gateway.control_plane.denial(&account.did).await?.is_some();
    if is_denied && !replaces_cluster {
        return Err(denied_account(&caller).await?);
    }
    let request =
        RestoreRequest { source, backup, name, stopped, allow_missing_volumes, access, outbound, suspend_cron_jobs };
    let transfers = transfers(&caller.gateway)?;
    let mut undo_backup = None;
    let mut cluster = if in_place {
        let restored = transfers.restore_in_place(scope, request, filter).await?;
        undo_backup = restored.undo_backup;
        restored.cluster
    } else {
        transfers.restore(scope, request, filter).await?
    };
    if selection.subject.is_some() && !is_denied {
        cluster = wait_until_started(&caller, cluster).await;
    }
    let workspace = workspace_of(cluster.status.logical_cluster.as_deref().unwrap_or_default());
    let is_moved = scope.source_workspace.is_some_and(|source| source != workspace);
    let mut response = output(&caller, cluster);
    response["copy"] = (is_renamed || is_moved).into();
    response["replaced"] = replaces_cluster.into();
    response["undoBackup"] = json!(undo_backup);
    Ok(omit_nulls(response))
}

async fn denied_account(caller: &Caller) -> Result<Error> {
    let id = caller.gateway.account_id(&workspace_name(caller.account.did.as_str())).await?.unwrap_or_default();
    let hint = format!(
        "; run `admin account resume` first, or replace --account with `--from {id}` to restore the cluster into root"
    );
    Ok(ErrorKind::Forbidden.with("a suspended or revoked account cannot get a new cluster").with_cli_hint(hint))
}

/// The operator's client cannot read the cluster of another account, so the call waits in its place.
async fn wait_until_started(caller: &Caller, mut cluster: Cluster) -> Cluster {
    let started = Instant::now();
    while Phase::of(&cluster) == Phase::Initializing && started.elapsed() < READY_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(current) = caller.cluster(name_of(&cluster)).await else { break };
        cluster = current;
    }
    cluster
}
