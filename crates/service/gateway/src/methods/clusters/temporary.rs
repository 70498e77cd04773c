//! The method that creates or forks a cluster that expires. It is the only one with which a token creates a test cluster.

use super::{check_caller_spec, decode_spec, output_with_warnings, remove_empty_sections};
use crate::auth::Caller;
use crate::cluster::{ClusterName, check_not_draining, name_of, new_cluster};
use crate::methods::Call;
use crate::permissions::test_clusters::DEFAULT_NAME_PREFIX;
use crate::registry::{loaded_images, pull_scope};
use crate::transfers::CopyOptions;
use crate::{Error, ErrorKind, Result};
use api::Cluster;
use api::account::MemberRole;
use api::expiry::{EXPIRES_AT_ANNOTATION, TEST_TOKEN_ANNOTATION};
use controller_runtime::{DeleteOptions, Patch};
use data_encoding::HEXLOWER;
use deploy::isolation;
use image_registry::PullScope;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const MAX_LIFETIME_SECONDS: u32 = 366 * 86_400;
const MAX_TEST_LIFETIME_SECONDS: u32 = 86_400;
/// An exchanged token outlasts its test cluster by this time, so that the last step of a job does not fail.
const CLEANUP_PERIOD: SignedDuration = SignedDuration::from_mins(10);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    name: Option<ClusterName>,
    fork_of: Option<ClusterName>,
    expires_after_seconds: u32,
    #[serde(default)]
    spec: Map<String, Value>,
}

/// `createTemporaryCluster`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    let Request { name, fork_of, expires_after_seconds, mut spec } = input.parse()?;
    let mut options: CopyOptions = input.parse()?;
    if options.isolation() != isolation::Change::default() && fork_of.is_none() {
        return Err(Error::invalid("the settings for outbound connections and CronJobs need a fork; name its source"));
    }
    remove_empty_sections(&mut spec);
    check_lifetime(expires_after_seconds, caller.token().is_some())?;
    check_rights(&caller, &spec)?;
    check_caller_spec(&caller, &spec)?;
    let name = match name {
        Some(name) => name.to_string(),
        None => unused_name(&caller).await?,
    };
    if let Some(permissions) = caller.permissions() {
        permissions.check_cluster(&name)?;
    }
    let source = match &fork_of {
        Some(source) => Some(caller.temporary_fork_source(source).await?),
        None => None,
    };
    match &source {
        Some(source) => caller.check_openings(source, options.access, options.isolation())?,
        None => options.access = caller.access_of_expiring(options.access).await?,
    }
    if let Err(error) = loaded_images::remove_unused(&caller).await {
        tracing::warn!(did = %caller.account.did, %error, "cannot remove the loaded images of deleted clusters");
    }

    let expires_at = Timestamp::now() + SignedDuration::from_secs(expires_after_seconds.into());
    let mut annotations = BTreeMap::from([(EXPIRES_AT_ANNOTATION.to_owned(), format!("{expires_at:.0}"))]);
    if let Some(token) = caller.token() {
        let scope = pull_scope::of_test_cluster(&caller, source.as_ref()).await?;
        annotations.insert(PullScope::ANNOTATION.to_owned(), scope.to_string());
        let _lock = caller.gateway.lock_account(&caller.account.did).await;
        // A revocation may have finished while this call waited.
        caller.revalidate().await?;
        caller.gateway.sessions.extend_for_cleanup(token, expires_at + CLEANUP_PERIOD).await?;
        annotations.insert(TEST_TOKEN_ANNOTATION.to_owned(), token.test_cluster_annotation());
    }
    let cluster = match &source {
        Some(source) => {
            check_not_draining(source)?;
            let options = CopyOptions { stopped: false, expires_at: Some(expires_at), ..options };
            let fork = caller.fork(source, &name, options).await?;
            configure(&caller, &fork, annotations, spec).await?
        }
        None => {
            let mut cluster = new_cluster(&name, decode_spec(spec)?, options.access);
            cluster.metadata.annotations.get_or_insert_default().extend(annotations);
            caller.workspace().create(&cluster).await?
        }
    };
    tracing::info!(did = %caller.account.did, cluster = %name, %expires_at, "created a temporary cluster");
    // A client would repeat the call after `ClusterInitializing`, and so create a second cluster.
    let cluster = caller.ready_cluster(&name).await.unwrap_or(cluster);
    Ok(output_with_warnings(&caller, cluster))
}

fn check_lifetime(seconds: u32, is_token: bool) -> Result<()> {
    if is_token && !(1..=MAX_TEST_LIFETIME_SECONDS).contains(&seconds) {
        return Err(Error::invalid("the expiry of a token's test cluster must be from 1 second to 24 hours"));
    }
    if !(1..=MAX_LIFETIME_SECONDS).contains(&seconds) {
        return Err(Error::invalid("the expiry must be from 1 second to 366 days"));
    }
    Ok(())
}

fn check_rights(caller: &Caller, spec: &Map<String, Value>) -> Result<()> {
    if let Some(member) = &caller.member
        && spec.keys().any(|section| section != "sleep")
    {
        member.check_account(MemberRole::Admin)?;
    }
    let Some(token) = caller.token() else { return Ok(()) };
    if token.is_only_for_cleanup() {
        let message =
            "this token is older than an hour, and only finishes its test clusters; run `token exchange` again";
        return Err(ErrorKind::Forbidden.with(message));
    }
    if selects_provider(spec) {
        return Err(ErrorKind::Forbidden
            .with("no token may choose the node provider or the bidders; fork a cluster that has these settings"));
    }
    Ok(())
}

fn selects_provider(spec: &Map<String, Value>) -> bool {
    let has_node_setting = |field: &str| spec.get("nodes").is_some_and(|nodes| nodes.get(field).is_some());
    spec.contains_key("market") || has_node_setting("provider") || has_node_setting("cloud")
}

async fn unused_name(caller: &Caller) -> Result<String> {
    let suffix = HEXLOWER.encode(&atproto::random_bytes::<3>());
    let candidates = match caller.permissions() {
        Some(permissions) => permissions.candidate_names(&suffix),
        None => vec![format!("{DEFAULT_NAME_PREFIX}{suffix}")],
    };
    for name in candidates {
        if caller.workspace().get::<Cluster>("", &name).await?.is_none() {
            return Ok(name);
        }
    }
    Err(ErrorKind::Conflict
        .with("no unused name was found; delete a cluster, or use a token for a prefix such as ci-*"))
}

/// Deletes the cluster after a failure, because it could otherwise be used without its settings.
async fn configure(
    caller: &Caller,
    cluster: &Cluster,
    annotations: BTreeMap<String, String>,
    spec: Map<String, Value>,
) -> Result<Cluster> {
    let name = name_of(cluster);
    let uid = cluster.metadata.uid.clone().unwrap_or_default();
    let patch = Patch::Merge(json!({"metadata": {"uid": uid, "annotations": annotations}, "spec": spec}));
    let patched = caller.workspace().patch::<Cluster>("", name, &patch).await;
    if patched.is_err()
        && let Err(error) = caller.workspace().delete::<Cluster>("", name, &DeleteOptions::of_uid(uid)).await
    {
        tracing::warn!(cluster = name, %error, "cannot delete a cluster that lacks its settings; it will expire");
    }
    Ok(patched?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_cluster_lasts_at_most_a_day() {
        for (seconds, is_token, is_valid) in
            [(0, true, false), (86_400, true, true), (86_401, true, false), (86_401, false, true), (0, false, false)]
        {
            assert_eq!(check_lifetime(seconds, is_token).is_ok(), is_valid, "{seconds} {is_token}");
        }
    }

    #[test]
    fn removing_a_setting_of_the_source_selects_a_provider_too() {
        for (spec, expected) in [
            (json!({"nodes": {"memoryMiB": 1024}, "sleep": {"afterSeconds": null}}), false),
            (json!({"nodes": {"provider": null}}), true),
            (json!({"nodes": {"cloud": true}}), true),
            (json!({"market": null}), true),
        ] {
            assert_eq!(selects_provider(spec.as_object().unwrap()), expected, "{spec}");
        }
    }
}
