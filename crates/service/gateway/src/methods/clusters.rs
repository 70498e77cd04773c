//! The methods that create, read, change and delete clusters.
//!
//! Each handler serves the method of the gateway's HTTP API that its comment names. It acts on the Cluster objects in
//! the authenticated caller's *workspace*, the Kubernetes-style API of their account. A `Draining` cluster is being
//! deleted.

pub(crate) mod temporary;

use super::{Call, datetime, kubeconfigs, omit_nulls};
use crate::auth::Caller;
use crate::cluster::{ClusterName, Phase, check_not_draining, name_of, new_cluster, not_found};
use crate::permissions::Action;
use crate::permissions::test_clusters::TOKEN_ISSUER_PREFIX;
use crate::service::Gateway;
use crate::{CliHint as _, Error, Result};
use api::access::AccessMode;
use api::account::{CertificateRecord, MemberRole};
use api::{Cluster, ClusterSpec};
use atproto::Did;
use controller_runtime::{DeleteOptions, Patch};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value, json};

const MAX_NUMBER: u32 = i32::MAX.cast_unsigned();
const NO_CLOUD_WARNING: &str = "this server has no cloud account, so the cluster gets no node; choose another node \
                                provider, or ask the operator to add an account (CLI: `serve` with --cloud)";

/// `createCluster`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Request {
        name: ClusterName,
        access: Option<AccessMode>,
        spec: Option<Map<String, Value>>,
    }
    if let Request { name, access, spec: Some(spec) } = input.parse()? {
        return create_with_spec(&caller, &name, access, spec).await;
    }
    let cluster = crate::private_sites::methods::ensure_cluster(&caller, &input).await?;
    let cluster = set_running(&caller, cluster, true).await?;
    check_not_draining(&cluster)?;
    Ok(json!({"phase": Phase::of(&cluster)}))
}

/// Creates a cluster in one write, so that it never exists without its settings.
async fn create_with_spec(
    caller: &Caller,
    name: &str,
    access: Option<AccessMode>,
    mut spec: Map<String, Value>,
) -> Result<Value> {
    remove_empty_sections(&mut spec);
    if let Some(member) = &caller.member {
        member.check_account(if spec.is_empty() { MemberRole::Edit } else { MemberRole::Admin })?;
    }
    check_caller_spec(caller, &spec)?;
    let cluster = caller.workspace().create(&new_cluster(name, decode_spec(spec)?, access)).await?;
    Ok(output_with_warnings(caller, cluster))
}

fn remove_empty_sections(spec: &mut Map<String, Value>) {
    spec.retain(|_, section| section.as_object().is_none_or(|fields| !fields.is_empty()));
}

/// Decodes the settings of a new cluster, in which null selects the default.
fn decode_spec(spec: Map<String, Value>) -> Result<ClusterSpec> {
    let sections: Value = spec.into_iter().map(|(name, section)| (name, omit_nulls(section))).collect();
    serde_json::from_value(omit_nulls(sections)).map_err(|error| Error::invalid(format!("spec: {error}")))
}

/// `controlPlaneUp`.
pub(crate) async fn start(Call { caller, input }: Call) -> Result<Value> {
    let name = input.cluster_name()?;
    check_not_draining(&set_running(&caller, caller.cluster(&name).await?, true).await?)?;
    Ok(json!({"phase": Phase::of(&caller.ready_cluster(&name).await?)}))
}

/// `controlPlaneDown`.
pub(crate) async fn stop(Call { caller, input }: Call) -> Result<Value> {
    let cluster = caller.cluster(&input.cluster_name()?).await?;
    Ok(json!({"phase": Phase::of(&set_running(&caller, cluster, false).await?)}))
}

/// `wakeCluster`: resumes a cluster whose Pods were stopped for lack of traffic.
pub(crate) async fn wake(call: Call) -> Result<Value> {
    annotate(call, api::sleep::wake_patch()).await
}

/// `sleepCluster`: asks a cluster to stop its Pods now, until the next request.
pub(crate) async fn sleep(call: Call) -> Result<Value> {
    annotate(call, api::sleep::sleep_patch()).await
}

async fn annotate(Call { caller, input }: Call, patch: Value) -> Result<Value> {
    let name = input.cluster_name()?;
    caller.check_test_cluster(&caller.ready_cluster(&name).await?)?;
    let cluster = caller.workspace().patch("", &name, &Patch::Merge(patch)).await?;
    Ok(json!({"phase": Phase::of(&cluster), "cluster": public_object(&caller, cluster)}))
}

async fn set_running(caller: &Caller, cluster: Cluster, running: bool) -> Result<Cluster> {
    if cluster.is_running() == running || Phase::of(&cluster) == Phase::Draining {
        return Ok(cluster);
    }
    patch_spec(caller, name_of(&cluster), json!({"running": running})).await
}

async fn patch_spec(caller: &Caller, name: &str, spec: Value) -> Result<Cluster> {
    let patched = caller.workspace().patch("", name, &Patch::Merge(json!({"spec": spec}))).await;
    patched.map_err(|error| if error.is_not_found() { not_found(name) } else { error.into() })
}

/// `deleteCluster`.
pub(crate) async fn delete(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Deletion {
        name: ClusterName,
        force: Option<bool>,
    }
    let Deletion { name, force } = input.parse()?;
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    let cluster = caller.cluster(&name).await?;
    if caller.permissions().is_some_and(|permissions| !permissions.allows(Action::Delete)) {
        caller.check_test_cluster(&cluster)?;
    }
    if force != Some(true) && Phase::of(&cluster) != Phase::Draining {
        check_can_be_kept(&caller.gateway, &cluster).await?;
    }
    if caller.account.did.is_operator() {
        // The operator's own certificates end with the cluster, whose API serves them until then.
        for prefix in [CertificateRecord::MEMBER_PREFIX, TOKEN_ISSUER_PREFIX] {
            caller.gateway.revoke_issued(&cluster, prefix).await?;
        }
    } else {
        kubeconfigs::revoke_all(&caller, &cluster, None).await?;
    }
    let options = DeleteOptions::of_uid(cluster.metadata.uid.unwrap_or_default());
    match caller.workspace().delete::<Cluster>("", &name, &options).await {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => {
            tracing::info!(did = %caller.account.did, cluster = &*name, "deleting a cluster");
            Ok(json!({"phase": Phase::Draining}))
        }
    }
}

/// Refuses a deletion that would erase volumes which the server normally keeps for a restore.
async fn check_can_be_kept(gateway: &Gateway, cluster: &Cluster) -> Result<()> {
    let Some(transfers) = &gateway.options.transfers else { return Ok(()) };
    let Some(obstacle) = transfers.obstacle_to_keeping(cluster).await? else { return Ok(()) };
    let name = name_of(cluster);
    let message = format!(
        "cluster {name:?} was not deleted, because it cannot be kept for a restore: {obstacle}. Purging deletes it and \
         its volumes for good"
    );
    Err(Error::cannot_keep(message).with_cli_hint(format!(" (CLI: `cluster delete {name} --purge`)")))
}

/// `listClusters`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let clusters: Value = caller.clusters().await?.iter().map(|cluster| caller.summary(cluster)).collect();
    Ok(json!({"clusters": clusters}))
}

/// `listClusterDetails`.
pub(crate) async fn list_details(Call { caller, .. }: Call) -> Result<Value> {
    let clusters: Value = caller.clusters().await?.into_iter().map(|cluster| public_object(&caller, cluster)).collect();
    Ok(json!({"clusters": clusters}))
}

/// `getCluster`.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let cluster = caller.cluster(&input.cluster_name()?).await?;
    Ok(json!({"phase": Phase::of(&cluster), "cluster": public_object(&caller, cluster)}))
}

pub(crate) fn public_object(caller: &Caller, mut cluster: Cluster) -> Value {
    cluster.status.url = Some(caller.server_url(&cluster));
    cluster.metadata.managed_fields = None;
    json!(cluster)
}

/// `updateCluster`.
pub(crate) async fn update(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Update {
        name: ClusterName,
        spec: Map<String, Value>,
    }
    let Update { name, mut spec } = input.parse()?;
    split_exempt_paths(&mut spec);
    check_caller_spec(&caller, &spec)?;
    check_not_draining(&caller.cluster(&name).await?)?;
    let cluster = patch_spec(&caller, &name, spec.into()).await?;
    Ok(output_with_warnings(&caller, cluster))
}

/// Returns the output of a method that has changed a cluster's settings.
fn output_with_warnings(caller: &Caller, cluster: Cluster) -> Value {
    let lacks_cloud = cluster.uses_cloud() && caller.gateway.options.agent_downloads.is_none();
    let mut output = crate::transfers::output(caller, cluster);
    if lacks_cloud {
        output["warnings"] = json!([NO_CLOUD_WARNING]);
    }
    output
}

/// Checks that the caller may choose these settings. The operator may choose any size, and the cloud.
fn check_caller_spec(caller: &Caller, spec: &Map<String, Value>) -> Result<()> {
    if !caller.is_operator_account_sign_in() {
        return check_spec(&caller.gateway, &caller.account.did, spec);
    }
    let remaining = caller.gateway.check_renting_settings(&caller.account.did, true, spec.clone())?;
    check_settings(&remaining, MAX_NUMBER, MAX_NUMBER)
}

/// An item may be the text of a form's field, with several paths.
fn split_exempt_paths(spec: &mut Map<String, Value>) {
    let items = spec.get_mut("sleep").and_then(|sleep| sleep.get_mut("exemptPaths")?.as_array_mut());
    if let Some(items) = items
        && items.iter().all(Value::is_string)
    {
        let text = items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ");
        *items = deploy::syntax::paths(&text).into_iter().map(Value::String).collect();
    }
}

/// Checks that an account may choose these settings.
pub(crate) fn check_spec(gateway: &Gateway, owner: &Did, spec: &Map<String, Value>) -> Result<()> {
    let rules = gateway.policy.rules();
    let remaining = gateway.check_renting_settings(owner, false, spec.clone())?;
    check_settings(&remaining, rules.max_node_cpus, rules.max_node_memory_mib)
}

/// Allows only known settings, because a privileged client writes the patch. The API server checks the minimums.
fn check_settings(spec: &Map<String, Value>, max_cpus: u32, max_memory_mib: u32) -> Result<()> {
    for (section, fields) in spec {
        let Some(fields) = fields.as_object().filter(|_| matches!(section.as_str(), "nodes" | "sleep" | "storage"))
        else {
            return Err(Error::invalid("spec may contain only the objects market, nodes, sleep and storage"));
        };
        for (field, value) in fields {
            let maximum = match (section.as_str(), field.as_str()) {
                ("nodes", "cpus") => max_cpus,
                ("nodes", "memoryMiB") => max_memory_mib,
                ("nodes", "max" | "podsPerNode" | "holdSeconds" | "diskMiB")
                | ("sleep", "afterSeconds")
                | ("storage", "limitMiB") => MAX_NUMBER,
                // These are not numbers. The API server checks their types and sizes.
                ("sleep", "mode" | "discardEmptyDirs" | "exemptPaths" | "exemptUserAgents")
                | ("sleep", "wakeOnWrites" | "wakeSchedule") => continue,
                _ => return Err(Error::invalid(format!("spec.{section}.{field} is not a setting"))),
            };
            if !value.is_null() && value.as_u64().is_none_or(|value| value > maximum.into()) {
                return Err(Error::invalid(format!(
                    "spec.{section}.{field} must be a whole number of at most {maximum}"
                )));
            }
        }
    }
    Ok(())
}

/// `getNodeHistory`.
pub(crate) async fn node_history(Call { caller, input }: Call) -> Result<Value> {
    let cluster = caller.cluster(&input.cluster_name()?).await?;
    let history = caller.gateway.control_plane.node_history(&cluster).await?;
    let samples: Value = history.samples.iter().map(|sample| json!({"time": datetime(Timestamp::from_second(sample.time).unwrap_or_default()), "nodes": sample.nodes})).collect();
    Ok(json!({"samples": samples, "nodeSeconds": history.node_seconds, "time": datetime(Timestamp::now())}))
}
