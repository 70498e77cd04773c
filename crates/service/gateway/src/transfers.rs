//! The methods that fork, export and import clusters.
//!
//! An export or import streams an archive of any size, so these two methods do not use the JSON conventions of the
//! others. A stream ends when the caller's access does.

use crate::auth::{Access, Caller};
use crate::cluster::{ClusterName, Phase, check_not_draining};
use crate::methods::clusters::{check_spec, public_object};
use crate::methods::{Call, Input};
use crate::registry::missing_images;
use crate::service::Gateway;
use crate::sessions::Session;
use crate::{Account, BackupScope, ClusterBackup, Error, ErrorKind, RestoreRequest, RestoredCluster, Result};
use api::Cluster;
use api::access::AccessMode;
use api::outbound::Outbound;
use async_trait::async_trait;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use deploy::isolation;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use http::header;
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::io;
use std::sync::Arc;
use std::task::Poll;

/// The bytes of a cluster's archive.
pub type Archive = BoxStream<'static, io::Result<Bytes>>;

/// Turns the `spec` of an archived Cluster into the `spec` to use, or gives the reason why it is not allowed.
pub type SpecFilter = Box<dyn FnOnce(Map<String, Value>) -> Result<Map<String, Value>, String> + Send>;

/// The settings that a new copy has from its first moment.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CopyOptions {
    /// Whether it has `spec.running: false`.
    pub stopped: bool,
    /// The time at which it is deleted.
    #[serde(skip)]
    pub expires_at: Option<jiff::Timestamp>,
    /// The visitors that it admits. By default, it is private.
    pub access: Option<AccessMode>,
    /// Whether it may open outside connections. By default, it may not.
    pub outbound: Option<Outbound>,
    /// Whether its CronJobs get `spec.suspend: true`, which is the default.
    pub suspend_cron_jobs: Option<bool>,
}

impl CopyOptions {
    pub(crate) fn isolation(&self) -> isolation::Change {
        isolation::Change { outbound: self.outbound, suspend_cron_jobs: self.suspend_cron_jobs }
    }
}

/// The component that copies clusters. It applies the account's limits, and finishes or undoes a copy even if the
/// caller drops the future.
#[async_trait]
pub trait Transfers: Send + Sync + 'static {
    /// Creates the cluster `name` as a copy of one of the account's clusters.
    async fn fork(&self, source: &Cluster, name: &str, options: CopyOptions) -> Result<Cluster>;

    /// Returns the archive of a cluster.
    async fn export(&self, cluster: &Cluster) -> Result<Archive>;

    /// Creates the cluster `name` from an untrusted archive.
    async fn import(
        &self,
        account: &Account,
        name: &str,
        options: CopyOptions,
        filter: SpecFilter,
        archive: Archive,
    ) -> Result<Cluster>;

    /// Whether the server takes scheduled backups.
    fn has_backups(&self) -> bool;

    /// Lists the backups of one of the account's present or deleted clusters, newest first. Without `cluster`, lists
    /// the newest backup of each cluster, by name.
    async fn list_backups(&self, scope: BackupScope<'_>, cluster: Option<&str>) -> Result<Vec<ClusterBackup>>;

    /// Like [`Self::list_backups`] or, with `only_deleted`, [`Self::list_deleted`], for the workspaces of all accounts.
    async fn list_all_backups(&self, cluster: Option<&str>, only_deleted: bool) -> Result<Vec<ClusterBackup>>;

    /// Lists the account's deleted clusters that the server keeps, or those with the name `cluster`, newest first.
    async fn list_deleted(&self, account: &Account, cluster: Option<&str>) -> Result<Vec<ClusterBackup>>;

    /// Returns the reason why a cluster with volumes and no expiry would not be kept if it were deleted now.
    async fn obstacle_to_keeping(&self, cluster: &Cluster) -> Result<Option<String>>;

    /// Erases the account's deleted clusters with this name, or only the one with the ID `backup`. Returns their IDs.
    async fn purge_deleted(&self, account: &Account, cluster: &str, backup: Option<&str>) -> Result<Vec<String>>;

    /// Revokes the share links and header secrets of the account's deleted clusters: only those of `author`, and only in
    /// the clusters with the name `cluster`, if these are set. Returns whether one of them is being restored, and may
    /// still return with those credentials.
    async fn revoke_in_deleted(&self, account: &Account, author: Option<&str>, cluster: Option<&str>) -> Result<bool>;

    /// Returns the last moment of the continuous backup that has one of the account's clusters and no write after `time`.
    async fn find_moment(&self, scope: BackupScope<'_>, cluster: &str, time: jiff::Timestamp) -> Result<ClusterBackup>;

    /// Creates a cluster from a backup of one of the account's clusters.
    async fn restore(&self, scope: BackupScope<'_>, request: RestoreRequest, filter: SpecFilter) -> Result<Cluster>;

    /// Replaces the content of one of the account's clusters with a backup of it, or creates a deleted cluster again
    /// with its former URLs. `filter` applies only to a deleted cluster, because any other keeps its settings.
    async fn restore_in_place(
        &self,
        scope: BackupScope<'_>,
        request: RestoreRequest,
        filter: SpecFilter,
    ) -> Result<RestoredCluster>;
}

impl std::fmt::Debug for dyn Transfers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Transfers")
    }
}

pub(crate) fn transfers(gateway: &Gateway) -> Result<Arc<dyn Transfers>> {
    let missing = || ErrorKind::MethodNotImplemented.with("this gateway cannot copy clusters");
    gateway.options.transfers.clone().ok_or_else(missing)
}

impl Caller {
    /// Creates the cluster `name` as a copy of `source`, which the caller may read.
    pub(crate) async fn fork(&self, source: &Cluster, name: &str, options: CopyOptions) -> Result<Cluster> {
        self.check_inherited_node_size(source)?;
        let _permit = self.admit_transfer()?;
        transfers(&self.gateway)?.fork(source, name, options).await
    }
}

/// `forkCluster`.
pub(crate) async fn fork(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Fork {
        source: ClusterName,
        name: ClusterName,
    }
    let Fork { source, name } = input.parse()?;
    let options: CopyOptions = input.parse()?;
    let source = caller.cluster(&source).await?;
    check_not_draining(&source)?;
    caller.check_openings(&source, options.access, options.isolation())?;
    let fork = caller.fork(&source, &name, options).await?;
    Ok(output(&caller, fork))
}

/// An export that has started, and whose archive is not read yet.
pub(crate) struct Export {
    pub(crate) caller: Arc<Caller>,
    name: ClusterName,
    archive: Archive,
}

impl Export {
    pub(crate) async fn start(caller: Caller, name: ClusterName) -> Result<Self> {
        let cluster = caller.cluster(&name).await?;
        check_not_draining(&cluster)?;
        let permit = caller.admit_transfer()?;
        let archive = transfers(&caller.gateway)?.export(&cluster).await?;
        let hold_permit = move |_: &io::Result<Bytes>| {
            let _permit = &permit;
        };
        let archive = archive.inspect(hold_permit).boxed();
        tracing::info!(did = %caller.account.did, cluster = &*name, "exporting a cluster");
        Ok(Self { caller: Arc::new(caller), name, archive })
    }

    pub(crate) fn into_response(self) -> Response {
        let disposition = format!("attachment; filename=\"{}.cluster\"", &*self.name);
        let headers = [(header::CONTENT_TYPE, "application/octet-stream"), (header::CONTENT_DISPOSITION, &disposition)];
        (headers, Body::from_stream(until_access_ends(self.archive, self.caller))).into_response()
    }
}

/// `exportCluster`.
pub(crate) async fn export(gateway: &Arc<Gateway>, parts: &Parts, nsid: Option<&str>) -> Result<Response> {
    let caller = Caller::authenticate(gateway, parts, nsid, Access::Full).await?;
    let name = Input::query(parts).cluster_name()?;
    Ok(Export::start(caller, name).await?.into_response())
}

/// `importCluster`.
pub(crate) async fn import(gateway: &Arc<Gateway>, parts: &Parts, nsid: Option<&str>, body: Body) -> Result<Response> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Import {
        name: ClusterName,
        #[serde(default)]
        default_settings: bool,
    }
    let caller = Arc::new(Caller::authenticate(gateway, parts, nsid, Access::Full).await?);
    let Import { name, default_settings } = Input::query(parts).parse()?;
    let options: CopyOptions = Input::query(parts).parse()?;
    let filter = spec_filter(&caller, default_settings, "archive", "import");
    let _permit = caller.admit_transfer()?;
    let archive = until_access_ends(body.into_data_stream().map_err(io::Error::other).boxed(), caller.clone());
    let cluster = transfers(gateway)?.import(&caller.account, &name, options, filter, archive).await?;
    let notes = Vec::from_iter(missing_images::describe(&caller, &cluster).await);
    let mut result = output(&caller, cluster);
    result["notes"] = json!(notes);
    Ok(Json(result).into_response())
}

/// Returns the filter that drops the settings of a copy, or checks them. `origin` and `verb` are words of its error.
pub(crate) fn spec_filter(
    caller: &Caller,
    default_settings: bool,
    origin: &'static str,
    verb: &'static str,
) -> SpecFilter {
    let gateway = caller.gateway.clone();
    let owner = caller.account.did.clone();
    let keeps_any_settings = caller.is_operator_account_sign_in();
    Box::new(move |spec: Map<String, Value>| {
        if default_settings {
            return Ok(Map::new());
        }
        if keeps_any_settings {
            return Ok(spec);
        }
        let explain = |error: Error| {
            format!("the {origin}'s settings are not allowed here: {error}; {verb} it with default settings")
        };
        check_spec(&gateway, &owner, &spec).map(|()| spec).map_err(explain)
    })
}

pub(crate) fn output(caller: &Caller, cluster: Cluster) -> Value {
    json!({"phase": Phase::of(&cluster), "cluster": public_object(caller, cluster)})
}

/// Makes a stream fail when the caller signs out or is blocked. A large archive can take hours and cannot be resumed, so
/// only the stream of a token has a maximum duration.
pub(crate) fn until_access_ends(mut archive: Archive, caller: Arc<Caller>) -> Archive {
    let wait_for_end = async move {
        if caller.session.as_ref().is_some_and(Session::is_sign_in) {
            caller.wait_for_shell_end().await
        } else {
            caller.wait_for_access_end().await
        }
    };
    let mut ended = Some(wait_for_end.boxed());
    let poll = move |context: &mut std::task::Context<'_>| match ended.as_mut().map(|ended| ended.poll_unpin(context)) {
        None => Poll::Ready(None),
        Some(Poll::Pending) => archive.poll_next_unpin(context),
        Some(Poll::Ready(error)) => {
            ended = None;
            Poll::Ready(Some(Err(io::Error::other(error))))
        }
    };
    stream::poll_fn(poll).boxed()
}
