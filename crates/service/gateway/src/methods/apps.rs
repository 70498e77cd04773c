//! The methods that list, read, roll back and delete the apps from `deployImage`.

use super::Call;
use crate::app_cache::Listing;
use crate::auth::Caller;
use crate::cluster::{ClusterName, Phase};
use crate::{Error, Result};
use api::Cluster;
use deploy::{AppDetails, AppList, LogQuery, Rollback};
use futures_util::{StreamExt, stream};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

/// Overlaps the round trips to an external store. Each of these reads is charged to the account.
const CONCURRENT_CLUSTERS: usize = 4;

/// The fields that select an app.
#[derive(Deserialize)]
pub(super) struct Target {
    pub(super) cluster: ClusterName,
    pub(super) name: String,
}

/// Names the caller in the record of a release.
pub(super) fn author(caller: &Caller) -> String {
    if let Some(token) = caller.session.as_ref().and_then(|session| session.api.as_ref()) {
        return format!("token {}", token.name);
    }
    let user = caller.member.as_ref().map_or(&caller.account, |member| &member.account);
    let name = caller.name.as_deref().or(user.handle.as_ref().map(atproto::Handle::as_str));
    name.unwrap_or(user.did.as_str()).to_owned()
}

/// Refuses a release that no node can hold, because the app's Pod may stop before the new one is scheduled.
pub(super) async fn check_pod_size(caller: &Caller, cluster: &Cluster, app: &str, template: &Value) -> Result<()> {
    match caller.gateway.control_plane.exceeded_node_limit(&caller.account, cluster, template).await? {
        Some(limit) => Err(Error::invalid(format!("no node can hold a Pod of {app}: {limit}"))),
        None => Ok(()),
    }
}

/// `listApps`. It only reads the store, so it neither wakes nor loads a cluster.
pub(crate) async fn list(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Filter {
        cluster: Option<ClusterName>,
    }
    let filter: Filter = input.parse()?;
    let mut clusters = match &filter.cluster {
        Some(name) => vec![caller.cluster(name).await?],
        None => caller.clusters().await?,
    };
    clusters.retain(|cluster| Phase::of(cluster) != Phase::Draining);
    let listing = &Listing::start(&caller, &clusters).await?;
    let read = |cluster: Cluster| async move {
        let apps = listing.apps_of(&cluster).await;
        (cluster, apps)
    };
    let mut reads = stream::iter(clusters).map(read).buffered(CONCURRENT_CLUSTERS);
    let mut list = AppList::default();
    let mut reservation = caller.budget.reservation();
    while let Some((cluster, apps)) = reads.next().await {
        // Only the name of an image has no limit. The list and the output each hold a copy.
        let image_bytes: usize = apps.iter().flatten().map(|app| app.image.len()).sum();
        reservation.add_bytes(2 * image_bytes as u64).await?;
        list.add(&cluster, apps);
    }
    if filter.cluster.is_none() {
        listing.save();
    }
    Ok(json!(list))
}

/// `getApp`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let Target { cluster, name } = input.parse()?;
    let cluster = caller.ready_cluster(&cluster).await?;
    let client = caller.client_of(&cluster);
    let mut details = AppDetails::read(&client, &cluster, &name).await?;
    // The client of a token has the owner's rights, although the token reads no secret.
    if caller.permissions().is_none() {
        details.reveal_arguments(&client).await?;
    }
    Ok(json!(details))
}

/// `getAppLogs`.
pub(crate) async fn logs(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Selection {
        lines: Option<u32>,
        since: Option<Timestamp>,
    }
    let Target { cluster, name } = input.parse()?;
    let selection: Selection = input.parse()?;
    let query = LogQuery { lines: selection.lines, since: selection.since };
    let cluster = caller.ready_cluster(&cluster).await?;
    Ok(json!(query.read(&caller.client_of(&cluster), &cluster, &name).await?))
}

/// `rollbackApp`.
pub(crate) async fn rollback(Call { caller, input }: Call) -> Result<Value> {
    let Target { cluster, name } = input.parse()?;
    let mut rollback: Rollback = input.parse()?;
    rollback.author = Some(author(&caller));
    let cluster = caller.ready_cluster(&cluster).await?;
    let dry_run = Rollback { dry_run: true, ..rollback.clone() };
    let preview = dry_run.run(&caller.client_of(&cluster), &cluster, &name).await?;
    check_pod_size(&caller, &cluster, &name, &preview.template).await?;
    if rollback.dry_run {
        return Ok(json!(preview));
    }
    Ok(json!(rollback.run(&caller.client_of(&cluster), &cluster, &name).await?))
}

/// `deleteApp`.
pub(crate) async fn delete(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Deletion {
        #[serde(default)]
        delete_volumes: bool,
    }
    let Target { cluster, name } = input.parse()?;
    let Deletion { delete_volumes } = input.parse()?;
    Ok(json!(deploy::delete_app(&caller.owner_client(&cluster).await?, &name, delete_volumes).await?))
}
