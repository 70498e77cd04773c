//! What a Pod needs before its containers: network, what they share, files of `/etc`, volumes.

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

/// Tokens that a Pod has, and until when they are fresh.
pub(crate) type SandboxTokens = Arc<Mutex<BTreeMap<(String, String), (String, Instant)>>>;

/// What a Pod has while its containers may run.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodSandbox {
    /// `None` is the node's own.
    pub(crate) network: Option<PodNetwork>,
    /// What holds the processes of all containers, if they share them.
    pub(crate) pause: Pause,
}

/// Makes everything; on failure nothing is left but files.
pub(crate) async fn set_up(context: &Context, pod: &Pod, tokens: &SandboxTokens) -> Result<PodSandbox, String> {
    let mut sandbox = PodSandbox::default();
    match fill(context, pod, tokens, &mut sandbox).await {
        Ok(()) => Ok(sandbox),
        Err(error) => {
            tear_down(context, pod.metadata.uid.as_deref().unwrap_or_default(), sandbox).await;
            Err(error)
        }
    }
}

async fn fill(context: &Context, pod: &Pod, tokens: &SandboxTokens, sandbox: &mut PodSandbox) -> Result<(), String> {
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    if let Some(services) = &context.services {
        services.ready(context.options.services_wait).await;
    }
    if let Some(networks) = context.networks.clone() {
        let (uid, own) = (uid.clone(), !uses_host_network(pod));
        let directory = context.pod_dir(&uid);
        let made = runtime::spawn_blocking(move || {
            shared::make(&directory).map_err(|error| format!("failed to create sandbox: {error}"))?;
            let network = own.then(|| networks.add(&uid)).transpose();
            network.map_err(|error| format!("failed to setup network for sandbox: {error}"))
        });
        sandbox.network = made.await.map_err(|_| "the network task panicked".to_owned())??;
    }
    let address = sandbox.network.as_ref().map(|network| network.address);
    etc(context, pod, &uid, address).map_err(|error| format!("cannot write the Pod's files: {error}"))?;
    volumes(context, pod, address, tokens).await
}

fn etc(context: &Context, pod: &Pod, uid: &str, address: Option<Ipv4Addr>) -> std::io::Result<()> {
    let dir = context.pod_dir(uid).join("etc");
    let name = hostname(pod, &context.node);
    let ip = address.map_or_else(|| context.host.clone(), |address| address.to_string());
    write_file(&dir.join("hostname"), &format!("{name}\n"))?;
    write_file(&dir.join("hosts"), &hosts_file(pod, &ip, &name, &context.domain))?;
    let node = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    write_file(&dir.join("resolv.conf"), &resolv_conf(pod, &context.dns, &context.domain, &node))
}

/// Makes the volumes, or makes their files anew.
pub(crate) async fn volumes(
    context: &Context,
    pod: &Pod,
    address: Option<Ipv4Addr>,
    tokens: &SandboxTokens,
) -> Result<(), String> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let references = context
        .references(namespace, volumes::needs(pod))
        .await
        .map_err(|error| runtime::error_chain(&error).to_string())?;
    let fresh = fresh_tokens(context, pod, tokens).await?;
    let facts = context.facts(address);
    let spec = pod.spec.as_ref();
    let group = spec
        .and_then(|spec| spec.security_context.as_ref())
        .and_then(|security| security.fs_group)
        .and_then(|group| u32::try_from(group).ok());
    for volume in spec.and_then(|spec| spec.volumes.as_deref()).unwrap_or_default() {
        let dir = context.volume_dir(uid, &volume.name);
        let content = match claims::claim_of(pod, volume) {
            // It stays what it was when the Pod began.
            Some(_) if std::fs::symlink_metadata(&dir).is_ok() => continue,
            Some(claim) => claims::find(context, pod, &claim).await.map(Content::Claimed),
            None => volumes::content(pod, volume, &references, &fresh, &facts),
        };
        let content =
            content.map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name))?;
        // An empty directory is made once; what is in it is the Pod's.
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

/// The Pod's tokens, asked for again once four fifths of their time are over.
async fn fresh_tokens(context: &Context, pod: &Pod, tokens: &SandboxTokens) -> Result<Tokens, String> {
    let mut fresh = Tokens::new();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
    for (volume, source) in volumes::tokens(pod) {
        let key = (volume, source.path.clone());
        let kept = tokens.lock().unwrap_or_else(PoisonError::into_inner).get(&key).cloned();
        if let Some((token, until)) = kept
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
        let answer = accounts
            .create_subresource(namespace, account, "token", &request)
            .await
            .map_err(|error| format!("failed to fetch token: {}", runtime::error_chain(&error)))?;
        let token = answer["status"]["token"].as_str().ok_or("failed to fetch token: the answer has none")?.to_owned();
        let lasts = Duration::from_secs(u64::try_from(seconds).unwrap_or(3600) / 5 * 4);
        let entry = (token.clone(), Instant::now() + lasts);
        tokens.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone(), entry);
        fresh.insert(key, token);
    }
    Ok(fresh)
}

/// Removes everything but logs, which stay for as long as the object does.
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
