//! Sets up and tears down a Pod's sandbox: its network, shared namespaces, `/etc` files and volumes.

use super::context::{Context, hostname, hosts_file, resolv_conf, uses_host_network, write_file};
use super::env::ReferencedObjects;
use super::shared::{self, PauseContainer};
use super::start::revision_of;
use super::start_values::{StartValues, has_sub_path_mount, kept_volume_name};
use super::volumes::{self, Content, Tokens};
use super::{claims, tmpfs};
use crate::net::pods::PodNetwork;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount, Volume};
use node_api::start_values::is_copy;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

/// Cached service account tokens and their refresh times, by volume and path.
pub(crate) type TokenCache = Arc<Mutex<BTreeMap<(String, String), (String, Timestamp)>>>;

/// The resources that a Pod's containers share.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodSandbox {
    /// `None` if the Pod uses the node's network.
    pub(crate) network: Option<PodNetwork>,
    /// The pause container, if the Pod shares its PID namespace.
    pub(crate) pause: PauseContainer,
    pub(crate) start_values: StartValues,
    /// The names of the volumes whose claim is an attached disk.
    pub(crate) disk_claims: BTreeSet<String>,
}

/// Sets up the sandbox, and tears it down again on failure.
pub(crate) async fn set_up(context: &Context, pod: &Pod, token_cache: &TokenCache) -> Result<PodSandbox, String> {
    let mut sandbox = PodSandbox { start_values: StartValues::new(pod), ..PodSandbox::default() };
    match create_resources(context, pod, token_cache, &mut sandbox).await {
        Ok(()) => Ok(sandbox),
        Err(error) => {
            tear_down(context, pod.metadata.uid.as_deref().unwrap_or_default(), sandbox).await;
            Err(error)
        }
    }
}

async fn create_resources(
    context: &Context,
    pod: &Pod,
    token_cache: &TokenCache,
    sandbox: &mut PodSandbox,
) -> Result<(), String> {
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    if let Some(networks) = context.pod_networks.clone() {
        let (uid, needs_network) = (uid.clone(), !uses_host_network(pod));
        let directory = context.pod_dir(&uid);
        let created = runtime::spawn_blocking(move || {
            shared::create(&directory).map_err(|error| format!("failed to create sandbox: {error}"))?;
            let network = needs_network.then(|| networks.add(&uid)).transpose();
            network.map_err(|error| format!("failed to setup network for sandbox: {error}"))
        });
        sandbox.network = created.await.map_err(|_| "the network task panicked".to_owned())??;
    }
    let pod_ip = sandbox.network.as_ref().map(|network| network.address);
    write_etc_files(context, pod, &uid, pod_ip).map_err(|error| format!("cannot write the Pod's files: {error}"))?;
    let volumes = create_volumes(context, pod, pod_ip, token_cache, &sandbox.start_values);
    let (rules, volumes) = tokio::join!(install_network_rules(context, pod, pod_ip), volumes);
    sandbox.disk_claims = rules.and(volumes)?;
    Ok(())
}

/// Waits until Services, the Pod's host ports, its NetworkPolicies and the cluster's outbound setting are in effect.
async fn install_network_rules(context: &Context, pod: &Pod, pod_ip: Option<Ipv4Addr>) -> Result<(), String> {
    let Some(controller) = &context.network else { return Ok(()) };
    if let Some(address) = pod_ip {
        controller.set_pod(pod, address);
    }
    if let Some(outbound) = &controller.outbound {
        let admitted = outbound.admit(pod, pod_ip).await;
        admitted.map_err(|error| format!("cannot block the outbound connections of the Pod: {error}"))?;
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    match controller.wait_until_enforced(namespace, context.options.network_sync_timeout).await {
        Err(error) if pod_ip.is_some() => Err(format!("failed to setup network for sandbox: {error}")),
        // Policies do not apply on the host network, so such a Pod can run without the rules.
        _ => Ok(()),
    }
}

fn write_etc_files(context: &Context, pod: &Pod, uid: &str, pod_ip: Option<Ipv4Addr>) -> std::io::Result<()> {
    let dir = context.pod_dir(uid).join("etc");
    let name = hostname(pod, &context.node_name, &context.cluster_domain).map_err(std::io::Error::other)?;
    let node_hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    write_file(&dir.join("hostname"), &format!("{name}\n"))?;
    write_file(
        &dir.join("hosts"),
        &hosts_file(pod, &context.runtime_info(pod_ip), &context.cluster_domain, &node_hosts),
    )?;
    let node_resolv_conf = crate::boot::resolver::for_pods(&context.cluster_dns);
    write_file(
        &dir.join("resolv.conf"),
        &resolv_conf(pod, &context.cluster_dns, &context.cluster_domain, &node_resolv_conf),
    )
}

/// Creates the Pod's volumes. After a sleep, it also creates the [kept volumes](kept_volume_name). Returns
/// [`PodSandbox::disk_claims`].
async fn create_volumes(
    context: &Context,
    pod: &Pod,
    pod_ip: Option<Ipv4Addr>,
    token_cache: &TokenCache,
    start_values: &StartValues,
) -> Result<BTreeSet<String>, String> {
    let kept_for = revision_of(pod).and(pod.metadata.name.as_deref());
    let fetched = fetch_volume_objects(context, pod, kept_for).await?;
    let has_copies = kept_for.is_some() && fetched.json.values().any(is_copy);
    let disk_claims = write_volumes(context, pod, pod_ip, token_cache, &fetched, has_copies).await?;
    start_values.record_volumes(&fetched);
    if has_copies {
        start_values.record_kept_volumes(&fetched);
    }
    Ok(disk_claims)
}

/// Updates the files of the Pod's volumes.
pub(crate) async fn refresh_volumes(
    context: &Context,
    pod: &Pod,
    pod_ip: Option<Ipv4Addr>,
    token_cache: &TokenCache,
    start_values: &StartValues,
) -> Result<(), String> {
    let kept_for = if start_values.refreshes_from_copies() { pod.metadata.name.as_deref() } else { None };
    let fetched = fetch_volume_objects(context, pod, kept_for).await?;
    write_volumes(context, pod, pod_ip, token_cache, &fetched, false).await?;
    start_values.record_volumes(&fetched);
    Ok(())
}

async fn fetch_volume_objects(
    context: &Context,
    pod: &Pod,
    kept_for: Option<&str>,
) -> Result<ReferencedObjects, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let result = context.fetch_references(namespace, volumes::referenced_objects(pod), kept_for).await;
    result.map_err(|error| runtime::error_chain(&*error))
}

/// Returns the names of the volumes for which it has attached a disk.
async fn write_volumes(
    context: &Context,
    pod: &Pod,
    pod_ip: Option<Ipv4Addr>,
    token_cache: &TokenCache,
    references: &ReferencedObjects,
    creates_kept_volumes: bool,
) -> Result<BTreeSet<String>, String> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let valid_tokens = fresh_tokens(context, pod, token_cache).await?;
    let runtime_info = context.runtime_info(pod_ip);
    let mut result = Ok(());
    let mut disk_claims = BTreeSet::new();
    for volume in pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        let dir = context.volume_dir(uid, &volume.name);
        let content = match claims::claim_name(pod, volume) {
            // A claim is resolved only once per Pod.
            Some(_) if std::fs::symlink_metadata(&dir).is_ok() => continue,
            Some(claim) => claims::resolve(context, pod, &claim).await.map(|resolved| {
                if resolved.is_disk {
                    disk_claims.insert(volume.name.clone());
                }
                Content::Claimed(resolved.backing)
            }),
            // An image volume is pulled and mounted when a container needs it.
            None if volume.image.is_some() => continue,
            None => volumes::volume_content(pod, volume, references, &valid_tokens, &runtime_info),
        };
        if creates_kept_volumes
            && let Ok(files @ Content::Files(_)) = &content
            && has_sub_path_mount(pod, &volume.name)
        {
            let kept_dir = context.volume_dir(uid, &kept_volume_name(&volume.name));
            write_volume(context, pod, volume, kept_dir, files.clone()).await?;
        }
        let content =
            content.map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name));
        // A volume that cannot be refreshed retains its files, and must not hold up the others, such as a token.
        if content.is_err() && dir.exists() {
            result = result.and(content.map(drop));
            continue;
        }
        let content = content?;
        // An emptyDir is never refreshed, because the Pod owns its content.
        if content != Content::Empty || !dir.exists() {
            write_volume(context, pod, volume, dir, content).await?;
        }
    }
    result.map(|()| disk_claims)
}

async fn write_volume(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    dir: PathBuf,
    content: Content,
) -> Result<(), String> {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let fs_group = security.and_then(|security| security.fs_group).and_then(|fs_group| u32::try_from(fs_group).ok());
    // Like the kubelet, do not change the ownership of a claim that the Pod only reads.
    let is_read_only = volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
    let fs_group = if is_read_only { None } else { fs_group };
    // `pod_networks` is `None` only in unit tests, which must not mount anything.
    let may_mount = context.pod_networks.is_some() && !dir.exists();
    let tmpfs_bytes = if may_mount { tmpfs::required_bytes(volume, context.node_memory_bytes) } else { None };
    let write = move || {
        tmpfs_bytes.map_or(Ok(()), |bytes| tmpfs::mount(&dir, bytes))?;
        volumes::write_volume(&dir, &content, fs_group)
    };
    runtime::spawn_blocking(write)
        .await
        .map_err(|_| "a volume task panicked".to_owned())?
        .map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name))
}

/// Returns the Pod's tokens, renewing those that have reached 80% of their lifetime.
async fn fresh_tokens(context: &Context, pod: &Pod, token_cache: &TokenCache) -> Result<Tokens, String> {
    let mut valid_tokens = Tokens::new();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let service_account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
    for (volume, source) in volumes::token_projections(pod) {
        let key = (volume, source.path.clone());
        let cached = token_cache.lock().get(&key).cloned();
        if let Some((token, refresh_at)) = cached
            && Timestamp::now() < refresh_at
        {
            valid_tokens.insert(key, token);
            continue;
        }
        let lifetime_seconds = source.expiration_seconds.unwrap_or(3600);
        let audiences: Vec<&str> =
            source.audience.iter().map(String::as_str).filter(|audience| !audience.is_empty()).collect();
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {
                "audiences": audiences, "expirationSeconds": lifetime_seconds,
                "boundObjectRef": {
                    "apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid,
                },
            },
        });
        let accounts = context.client.resource::<ServiceAccount>();
        let response = accounts
            .create_subresource(namespace, service_account, "token", &request)
            .await
            .map_err(|error| format!("failed to fetch token: {}", runtime::error_chain(&error)))?;
        let token =
            response["status"]["token"].as_str().ok_or("failed to fetch token: the response has no token")?.to_owned();
        let entry = (token.clone(), token_refresh_time(&response, Timestamp::now()));
        token_cache.lock().insert(key.clone(), entry);
        valid_tokens.insert(key, token);
    }
    Ok(valid_tokens)
}

/// Returns when to renew the token of a TokenRequest response: after 80% of the lifetime that the server granted, which
/// may be shorter than requested, and at least daily.
pub(super) fn token_refresh_time(response: &serde_json::Value, now: Timestamp) -> Timestamp {
    let expiry = response["status"]["expirationTimestamp"].as_str().and_then(|time| time.parse().ok()).unwrap_or(now);
    now + (expiry.duration_since(now) / 5 * 4).min(SignedDuration::from_hours(24))
}

/// Tears down the sandbox. Logs are kept until the Pod object is deleted.
pub(crate) async fn tear_down(context: &Context, uid: &str, sandbox: PodSandbox) {
    sandbox.pause.remove(context).await;
    if let (Some(controller), Some(network)) = (&context.network, &sandbox.network) {
        controller.remove_pod(network.address);
    }
    let networks = context.pod_networks.clone();
    let directory = context.pod_dir(uid);
    let _ = runtime::spawn_blocking(move || {
        if let (Some(networks), Some(network)) = (networks, sandbox.network) {
            networks.remove(&network);
        }
        shared::remove(&directory);
        super::mounts::detach_below(&directory.join("volumes"));
        let _ = os_linux::tree::remove(&directory.join("volumes"));
    })
    .await;
    if let Some(persistent) = &context.persistent_volumes {
        persistent.release(uid).await;
    }
}
