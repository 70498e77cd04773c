//! The state that Pod workers share, and the contents of a Pod's `/etc` files.

use super::disk::Disk;
use super::engine::Engine;
use super::env::{ReferenceKind, ReferencedObjects, RuntimeInfo};
use super::persistent::PersistentVolumes;
use super::views::PodViews;
use crate::events::Recorder;
use crate::net::controller::NetworkController;
use crate::net::pods::PodNetworks;
use controller_runtime::{ApiKind, Client, ClientError};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, PodSpec, Secret};
use node_api::start_values::Object;
use runtime::BoxError;
use serde::Deserialize as _;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Limits and intervals of Pod workers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodOptions {
    /// Capacity of a worker's report channel.
    pub(crate) report_channel_capacity: usize,
    /// How long a starting Pod waits for its Service and NetworkPolicy rules, before its setup is retried.
    pub(crate) network_sync_timeout: Duration,
    /// How often ConfigMap, Secret and other generated volumes are refreshed. A change of the Pod's labels or
    /// annotations refreshes them at once.
    pub(crate) volume_refresh_interval: Duration,
    /// How often disk usage is checked.
    pub(crate) disk_check_interval: Duration,
    /// Delay before retrying a write to the API server, and before the first status of a Pod whose setup is slow.
    pub(crate) retry_delay: Duration,
    /// A container that runs for at least this long has its crash backoff reset.
    pub(crate) backoff_reset_after: Duration,
    /// Maximum size of a termination message, in bytes.
    pub(crate) max_termination_message_bytes: u64,
}

impl Default for PodOptions {
    fn default() -> Self {
        Self {
            report_channel_capacity: 64,
            network_sync_timeout: Duration::from_secs(30),
            volume_refresh_interval: Duration::from_secs(90),
            disk_check_interval: Duration::from_secs(10),
            retry_delay: Duration::from_secs(1),
            backoff_reset_after: Duration::from_secs(600),
            max_termination_message_bytes: 4096,
        }
    }
}

/// The clients and settings that all Pod workers share.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) engine: Arc<dyn Engine>,
    /// If `None`, Pods get no network namespace, IPC namespace or shared memory.
    pub(crate) pod_networks: Option<Arc<PodNetworks>>,
    /// Maintains the Service and NetworkPolicy rules. `None` in tests.
    pub(crate) network: Option<NetworkController>,
    /// `None` if the node cannot attach disks.
    pub(crate) persistent_volumes: Option<Arc<PersistentVolumes>>,
    pub(crate) recorder: Recorder,
    /// The state that workers publish for log, exec and port forwarding requests.
    pub(crate) pod_views: PodViews,
    pub(crate) options: PodOptions,
    pub(crate) node_name: String,
    pub(crate) host_ip: String,
    pub(crate) cluster_domain: String,
    pub(crate) cluster_dns: String,
    pub(crate) node_cpus: i64,
    pub(crate) node_memory_bytes: i64,
    /// The parent of the per-Pod directories, which hold volumes and `/etc` files.
    pub(crate) pods_dir: PathBuf,
    pub(crate) log_root: PathBuf,
}

impl Context {
    /// The directory of a Pod.
    pub(crate) fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir.join(uid)
    }

    /// The directory of a Pod's volume.
    pub(crate) fn volume_dir(&self, uid: &str, volume: &str) -> PathBuf {
        self.pod_dir(uid).join("volumes").join(volume)
    }

    /// Returns the runtime values for a Pod's downward API.
    pub(crate) fn runtime_info(&self, pod_ip: Option<std::net::Ipv4Addr>) -> RuntimeInfo {
        RuntimeInfo {
            host_ip: self.host_ip.clone(),
            pod_ip: pod_ip.map_or_else(|| self.host_ip.clone(), |pod_ip| pod_ip.to_string()),
            node_name: self.node_name.clone(),
            node_cpus: self.node_cpus,
            node_memory_bytes: self.node_memory_bytes,
            node_storage_bytes: Disk::of(&self.log_root).map_or(0, |disk| disk.total_bytes.cast_signed()),
        }
    }

    /// Fetches ConfigMaps and Secrets by name. Missing objects are recorded as `None`. With `kept_for`, the name of a
    /// Pod, the copies that a sleep has kept for it take precedence.
    pub(crate) async fn fetch_references(
        &self,
        namespace: &str,
        names: impl IntoIterator<Item = (ReferenceKind, String)>,
        kept_for: Option<&str>,
    ) -> Result<ReferencedObjects, BoxError> {
        let mut references = ReferencedObjects::default();
        let names: std::collections::BTreeSet<_> = names.into_iter().collect();
        for (kind, name) in names {
            let json = self.fetch_object(namespace, kind, &name, kept_for).await?;
            if kind == ReferenceKind::Secret {
                references.secrets.insert(name.clone(), json.as_ref().map(Secret::deserialize).transpose()?);
            } else {
                references.config_maps.insert(name.clone(), json.as_ref().map(ConfigMap::deserialize).transpose()?);
            }
            if let Some(json) = json {
                references.json.insert((kind, name), json);
            }
        }
        Ok(references)
    }

    async fn fetch_object(
        &self,
        namespace: &str,
        kind: ReferenceKind,
        name: &str,
        kept_for: Option<&str>,
    ) -> Result<Option<Value>, ClientError> {
        if let (Some(pod), Some(object)) = (kept_for, Object::new(kind, name)) {
            return match self.client.get_json::<Value>(&object.kept_url(namespace, pod)).await {
                Err(error) if error.is_not_found() => Ok(None),
                result => result.map(Some),
            };
        }
        let api_kind = match kind {
            ReferenceKind::ConfigMap => ApiKind::of::<ConfigMap>(),
            ReferenceKind::Secret => ApiKind::of::<Secret>(),
        };
        self.client.dynamic(api_kind).get(namespace, name).await
    }
}

/// Whether a Pod uses the node's own network.
pub(crate) fn uses_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
}

/// Returns a Pod's short host name, and its fully qualified name if it has a `subdomain`.
fn host_names(pod: &Pod, cluster_domain: &str) -> (String, Option<String>) {
    let field =
        |select: fn(&PodSpec) -> &Option<String>| select(pod.spec.as_ref()?).as_deref().filter(|name| !name.is_empty());
    if let Some(name) = field(|spec| &spec.hostname_override) {
        return (name.to_owned(), None);
    }
    let name = field(|spec| &spec.hostname).or(pod.metadata.name.as_deref()).unwrap_or_default();
    // A DNS label has at most 63 characters.
    let name = name.chars().take(63).collect::<String>().trim_end_matches(['-', '.']).to_owned();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let qualified =
        field(|spec| &spec.subdomain).map(|subdomain| format!("{name}.{subdomain}.{namespace}.svc.{cluster_domain}"));
    (name, qualified)
}

/// Returns the host name that a Pod's processes see.
pub(crate) fn hostname(pod: &Pod, node_name: &str, cluster_domain: &str) -> Result<String, String> {
    const HOST_NAME_MAX: usize = 64;
    if uses_host_network(pod) {
        return Ok(node_name.to_owned());
    }
    let (short, qualified) = host_names(pod, cluster_domain);
    let use_qualified = pod.spec.as_ref().and_then(|spec| spec.set_hostname_as_fqdn) == Some(true);
    let name = qualified.filter(|_| use_qualified).unwrap_or(short);
    if name.len() > HOST_NAME_MAX {
        return Err(format!("the host name {name:?} is longer than {HOST_NAME_MAX} characters"));
    }
    Ok(name)
}

/// Returns the content of a Pod's `/etc/hosts`. A Pod on the host network gets the node's entries.
pub(crate) fn hosts_file(pod: &Pod, runtime_info: &RuntimeInfo, cluster_domain: &str, node_hosts: &str) -> String {
    let RuntimeInfo { pod_ip, node_name, .. } = runtime_info;
    let mut text = if uses_host_network(pod) {
        format!("# Kubernetes-managed hosts file (host network).\n{}\n{pod_ip}\t{node_name}\n", node_hosts.trim_end())
    } else {
        let (short, qualified) = host_names(pod, cluster_domain);
        let names = qualified.into_iter().chain([short]).collect::<Vec<_>>().join("\t");
        let loopback = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback";
        format!("# Kubernetes-managed hosts file.\n{loopback}\n{pod_ip}\t{names}\n")
    };
    for alias in pod.spec.iter().flat_map(|spec| spec.host_aliases.iter().flatten()) {
        text += &format!("{}\t{}\n", alias.ip, alias.hostnames.as_deref().unwrap_or_default().join("\t"));
    }
    text
}

/// Returns the content of a Pod's `/etc/resolv.conf`, according to its `dnsPolicy`.
pub(crate) fn resolv_conf(pod: &Pod, cluster_dns: &str, cluster_domain: &str, node_resolv_conf: &str) -> String {
    let spec = pod.spec.as_ref();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let policy = spec.and_then(|spec| spec.dns_policy.as_deref()).unwrap_or("ClusterFirst");
    let mut servers = Vec::new();
    let mut search = Vec::new();
    let mut options = Vec::new();
    match policy {
        "None" => {}
        "Default" => return merge_dns_config(pod, node_resolv_conf),
        "ClusterFirst" if uses_host_network(pod) => return merge_dns_config(pod, node_resolv_conf),
        _ => {
            servers.push(cluster_dns.to_owned());
            search = vec![
                format!("{namespace}.svc.{cluster_domain}"),
                format!("svc.{cluster_domain}"),
                cluster_domain.to_owned(),
            ];
            options.push("ndots:5".to_owned());
        }
    }
    let mut text = String::new();
    for server in servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !search.is_empty() {
        text.push_str(&format!("search {}\n", search.join(" ")));
    }
    if !options.is_empty() {
        text.push_str(&format!("options {}\n", options.join(" ")));
    }
    merge_dns_config(pod, &text)
}

/// Merges the Pod's `dnsConfig` into a `resolv.conf`.
fn merge_dns_config(pod: &Pod, text: &str) -> String {
    let Some(config) = pod.spec.as_ref().and_then(|spec| spec.dns_config.as_ref()) else { return text.to_owned() };
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for server in config.nameservers.iter().flatten() {
        let line = format!("nameserver {server}");
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    let mut extend = |key: &str, values: Vec<String>| {
        if values.is_empty() {
            return;
        }
        match lines.iter_mut().find(|line| line.starts_with(key)) {
            Some(line) => {
                // Drop the entries that the Pod overrides, because musl uses the first `ndots` option.
                let is_overridden = |old: &str| values.iter().any(|new| new.split(':').next() == old.split(':').next());
                let kept: Vec<_> = line.split_whitespace().filter(|old| *old == key || !is_overridden(old)).collect();
                *line = format!("{} {}", kept.join(" "), values.join(" "));
            }
            None => lines.push(format!("{key} {}", values.join(" "))),
        }
    };
    extend("search", config.searches.clone().unwrap_or_default());
    let options = config.options.iter().flatten().filter_map(|option| {
        let name = option.name.clone()?;
        Some(option.value.as_ref().map_or_else(|| name.clone(), |value| format!("{name}:{value}")))
    });
    extend("options", options.collect());
    lines.join("\n") + "\n"
}

/// Writes a small file for a Pod. Blocking.
pub(crate) fn write_file(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    std::fs::write(path, text)
}
