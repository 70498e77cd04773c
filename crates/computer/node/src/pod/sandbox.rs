//! Sets up and tears down a Pod's sandbox: its network, shared namespaces, `/write_etc_files` files and volumes.

use super::context::{Context, hostname, hosts_file, resolv_conf, uses_host_network, write_file};
use super::shared::{self, Pause};
use super::volumes::{self, Content, Tokens};
use super::{claims, tmpfs};
use crate::net::pods::PodNetwork;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Cached service account tokens and their refresh times, by volume and path.
pub(crate) type SandboxTokens = Arc<Mutex<BTreeMap<(String, String), (String, Instant)>>>;

/// The resources that a Pod's containers share.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodSandbox {
    /// `None` if the Pod uses the node's network.
    pub(crate) network: Option<PodNetwork>,
    /// The pause container, if the Pod shares its PID namespace.
    pub(crate) pause: Pause,
}

/// Sets up the sandbox, and tears it down again on failure.
pub(crate) async fn set_up(context: &Context, pod: &Pod, tokens: &SandboxTokens) -> Result<PodSandbox, String> {
    let mut sandbox = PodSandbox::default();
    match populate(context, pod, tokens, &mut sandbox).await {
        Ok(()) => Ok(sandbox),
        Err(error) => {
            tear_down(context, pod.metadata.uid.as_deref().unwrap_or_default(), sandbox).await;
            Err(error)
        }
    }
}

async fn populate(
    context: &Context,
    pod: &Pod,
    tokens: &SandboxTokens,
    sandbox: &mut PodSandbox,
) -> Result<(), String> {
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    if let Some(services) = &context.services {
        services.ready(context.options.services_wait).await;
    }
    if let Some(networks) = context.networks.clone() {
        let (uid, needs_network) = (uid.clone(), !uses_host_network(pod));
        let directory = context.pod_dir(&uid);
        let created = runtime::spawn_blocking(move || {
            shared::create(&directory).map_err(|error| format!("failed to create sandbox: {error}"))?;
            let network = needs_network.then(|| networks.add(&uid)).transpose();
            network.map_err(|error| format!("failed to setup network for sandbox: {error}"))
        });
        sandbox.network = created.await.map_err(|_| "the network task panicked".to_owned())??;
    }
    let address = sandbox.network.as_ref().map(|network| network.address);
    write_etc_files(context, pod, &uid, address).map_err(|error| format!("cannot write the Pod's files: {error}"))?;
    volumes(context, pod, address, tokens).await
}

fn write_etc_files(context: &Context, pod: &Pod, uid: &str, address: Option<Ipv4Addr>) -> std::io::Result<()> {
    let dir = context.pod_dir(uid).join("etc");
    let name = hostname(pod, &context.node);
    let ip = address.map_or_else(|| context.host.clone(), |address| address.to_string());
    write_file(&dir.join("hostname"), &format!("{name}\n"))?;
    write_file(&dir.join("hosts"), &hosts_file(pod, &ip, &name, &context.domain))?;
    let node = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    write_file(&dir.join("resolv.conf"), &resolv_conf(pod, &context.dns, &context.domain, &node))
}

/// Creates the Pod's volumes or refreshes their files.
pub(crate) async fn volumes(
    context: &Context,
    pod: &Pod,
    address: Option<Ipv4Addr>,
    tokens: &SandboxTokens,
) -> Result<(), String> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let references = context
        .references(namespace, volumes::referenced_objects(pod))
        .await
        .map_err(|error| runtime::error_chain(&error).to_string())?;
    let fresh = fresh_tokens(context, pod, tokens).await?;
    let runtime_info = context.runtime_info(address);
    let spec = pod.spec.as_ref();
    let group = spec
        .and_then(|spec| spec.security_context.as_ref())
        .and_then(|security| security.fs_group)
        .and_then(|group| u32::try_from(group).ok());
    for volume in spec.and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        let dir = context.volume_dir(uid, &volume.name);
        let content = match claims::claim_of(pod, volume) {
            // A claim is resolved only once per Pod.
            Some(_) if std::fs::symlink_metadata(&dir).is_ok() => continue,
            Some(claim) => claims::find(context, pod, &claim).await.map(Content::Claimed),
            None => volumes::content(pod, volume, &references, &fresh, &runtime_info),
        };
        let content =
            content.map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name))?;
        // An emptyDir is never refreshed, because the Pod owns its content.
        if content == Content::Empty && dir.exists() {
            continue;
        }
        let name = volume.name.clone();
        // Like the kubelet, do not change the ownership of a claim that the Pod only reads.
        let group =
            group.filter(|_| volume.persistent_volume_claim.as_ref().is_none_or(|claim| claim.read_only != Some(true)));
        let tmpfs_bytes = tmpfs::size(volume, context.memory).filter(|_| context.networks.is_some() && !dir.exists());
        let write = move || {
            tmpfs_bytes.map_or(Ok(()), |bytes| tmpfs::mount(&dir, bytes))?;
            volumes::write(&dir, &content, group)
        };
        runtime::spawn_blocking(write)
            .await
            .map_err(|_| "a volume task panicked".to_owned())?
            .map_err(|error| format!("MountVolume.SetUp failed for volume {name:?} : {error}"))?;
    }
    Ok(())
}

/// Returns the Pod's tokens, renewing those that have reached 80% of their lifetime.
async fn fresh_tokens(context: &Context, pod: &Pod, tokens: &SandboxTokens) -> Result<Tokens, String> {
    let mut fresh = Tokens::new();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
    for (volume, source) in volumes::tokens(pod) {
        let key = (volume, source.path.clone());
        let cached = tokens.lock().unwrap_or_else(PoisonError::into_inner).get(&key).cloned();
        if let Some((token, until)) = cached
            && Instant::now() < until
        {
            fresh.insert(key, token);
            continue;
        }
        let seconds = source.expiration_seconds.unwrap_or(3600);
        let audiences: Vec<&str> = source.audience.iter().map(String::as_str).filter(|a| !a.is_empty()).collect();
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {
                "audiences": audiences, "expirationSeconds": seconds,
                "boundObjectRef": {
                    "apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid,
                },
            },
        });
        let accounts = context.client.resource::<ServiceAccount>();
        let response = accounts
            .create_subresource(namespace, account, "token", &request)
            .await
            .map_err(|error| format!("failed to fetch token: {}", runtime::error_chain(&error)))?;
        let token =
            response["status"]["token"].as_str().ok_or("failed to fetch token: the response has no token")?.to_owned();
        let refresh_after = Duration::from_secs(u64::try_from(seconds).unwrap_or(3600) / 5 * 4);
        let entry = (token.clone(), Instant::now() + refresh_after);
        tokens.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone(), entry);
        fresh.insert(key, token);
    }
    Ok(fresh)
}

/// Tears down the sandbox. Logs are kept until the Pod object is deleted.
pub(crate) async fn tear_down(context: &Context, uid: &str, sandbox: PodSandbox) {
    sandbox.pause.remove(context).await;
    let networks = context.networks.clone();
    let directory = context.pod_dir(uid);
    let _ = runtime::spawn_blocking(move || {
        if let (Some(networks), Some(network)) = (networks, sandbox.network) {
            networks.remove(&network);
        }
        shared::remove(&directory);
        tmpfs::unmount_all(&directory.join("volumes"));
        let _ = os_linux::tree::remove(&directory.join("volumes"));
    })
    .await;
    if let Some(persistent) = &context.persistent {
        persistent.release(uid).await;
    }
}
