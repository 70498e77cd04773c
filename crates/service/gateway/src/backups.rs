//! The methods that list the scheduled backups of an account's clusters, restore a cluster from one, and purge a
//! deleted cluster.

use crate::cluster::ClusterName;
use crate::methods::Call;
use crate::transfers::{CopyOptions, output, spec_filter, transfers};
use crate::{ErrorKind, Result};
use api::access::AccessMode;
use api::outbound::Outbound;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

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

/// `listBackups`.
pub(crate) async fn list(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct List {
        cluster: Option<ClusterName>,
        at: Option<Timestamp>,
        #[serde(default)]
        deleted: bool,
    }
    let List { cluster, at, deleted } = input.parse()?;
    let transfers = transfers(&caller.gateway)?;
    let backups = match (cluster.as_deref(), at) {
        (cluster, None) if deleted => transfers.list_deleted(&caller.account, cluster).await?,
        (cluster, None) => transfers.list_backups(&caller.account, cluster).await?,
        (Some(cluster), Some(time)) => vec![transfers.find_moment(&caller.account, cluster, time).await?],
        (None, Some(_)) => return Err(ErrorKind::InvalidRequest.with("`at` needs `cluster`")),
    };
    Ok(json!({"backups": backups}))
}

/// `purgeCluster`.
pub(crate) async fn purge(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Purge {
        name: ClusterName,
        backup: Option<String>,
    }
    let Purge { name, backup } = input.parse()?;
    let purged = transfers(&caller.gateway)?.purge_deleted(&caller.account, &name, backup.as_deref()).await?;
    Ok(json!({"purged": purged}))
}

/// `restoreCluster`.
pub(crate) async fn restore(Call { caller, input }: Call) -> Result<Value> {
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
    let (source, name) = (source.to_string(), name.as_deref().map(str::to_owned));
    let request =
        RestoreRequest { source, backup, name, stopped, allow_missing_volumes, access, outbound, suspend_cron_jobs };
    let filter = spec_filter(&caller, default_settings, "backup", "restore");
    let transfers = transfers(&caller.gateway)?;
    if !in_place {
        return Ok(output(&caller, transfers.restore(&caller.account, request, filter).await?));
    }
    let restored = transfers.restore_in_place(&caller.account, request, filter).await?;
    let mut response = output(&caller, restored.cluster);
    if let Some(id) = restored.undo_backup {
        response["undoBackup"] = id.into();
    }
    Ok(response)
}
