//! The output of `docker compose config`, in which every key has its long form.
//!
//! A `String` receives the text of any scalar. That covers the numbers that only some versions of Compose quote, and
//! keeps a value such as `0x1234567890abcdef12` intact. The keys without a field are in `other`.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub(super) type OtherKeys = BTreeMap<String, Value>;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Document {
    pub(super) name: String,
    pub(super) services: BTreeMap<String, Service>,
    pub(super) networks: BTreeMap<String, Value>,
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) secrets: BTreeMap<String, FileDefinition>,
    pub(super) configs: BTreeMap<String, FileDefinition>,
    #[serde(rename = "x-socialweb")]
    pub(super) extension: OtherKeys,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub(super) image: Option<String>,
    pub(super) build: Option<Build>,
    pub(super) pull_policy: String,
    pub(super) platform: Option<String>,
    pub(super) entrypoint: Option<Vec<String>>,
    pub(super) command: Option<Vec<String>>,
    pub(super) working_dir: Option<String>,
    pub(super) user: Option<String>,
    pub(super) group_add: Vec<String>,
    pub(super) environment: BTreeMap<String, Option<String>>,
    pub(super) hostname: Option<String>,
    pub(super) container_name: Option<String>,
    pub(super) links: Vec<String>,
    pub(super) networks: BTreeMap<String, Value>,
    pub(super) extra_hosts: Value,
    pub(super) ports: Vec<Port>,
    pub(super) expose: Vec<String>,
    pub(super) volumes: Vec<Mount>,
    pub(super) tmpfs: Vec<String>,
    pub(super) shm_size: Option<String>,
    pub(super) secrets: Vec<FileReference>,
    pub(super) configs: Vec<FileReference>,
    pub(super) healthcheck: Option<HealthCheck>,
    pub(super) depends_on: BTreeMap<String, Dependency>,
    pub(super) restart: String,
    pub(super) scale: Option<u32>,
    pub(super) deploy: Deploy,
    pub(super) cpus: Option<String>,
    pub(super) mem_limit: Option<String>,
    pub(super) mem_reservation: Option<String>,
    pub(super) stop_signal: Option<String>,
    pub(super) stop_grace_period: Option<String>,
    pub(super) cap_add: Vec<String>,
    pub(super) cap_drop: Vec<String>,
    pub(super) security_opt: Vec<String>,
    pub(super) read_only: bool,
    pub(super) stdin_open: bool,
    pub(super) tty: bool,
    #[serde(rename = "x-socialweb")]
    pub(super) extension: Extension,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

impl Service {
    pub(super) fn replicas(&self) -> Option<u32> {
        self.deploy.replicas.or(self.scale)
    }
}

/// The `x-socialweb` of a service.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Extension {
    pub(super) url: Option<String>,
    pub(super) once: Option<String>,
    pub(super) domains: Value,
    pub(super) short_name: Option<String>,
    pub(super) health_path: Option<String>,
    pub(super) release_command: Value,
    pub(super) url_variables: BTreeMap<String, String>,
    pub(super) image_volumes: Value,
    pub(super) mounts: BTreeMap<String, String>,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Build {
    pub(super) context: String,
    pub(super) dockerfile: Option<String>,
    pub(super) dockerfile_inline: Option<String>,
    pub(super) target: Option<String>,
    pub(super) args: BTreeMap<String, Option<String>>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) ssh: Vec<String>,
    pub(super) secrets: Vec<FileReference>,
    pub(super) additional_contexts: BTreeMap<String, String>,
    pub(super) extra_hosts: Value,
    pub(super) cache_from: Vec<String>,
    pub(super) cache_to: Vec<String>,
    pub(super) network: Option<String>,
    pub(super) shm_size: Option<String>,
    pub(super) no_cache: bool,
    pub(super) pull: bool,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Port {
    pub(super) target: u16,
    pub(super) host_ip: String,
    pub(super) protocol: String,
    pub(super) app_protocol: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Mount {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) read_only: bool,
    pub(super) volume: MountOptions,
    pub(super) tmpfs: MountOptions,
    #[serde(rename = "x-socialweb")]
    pub(super) extension: VolumeExtension,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct MountOptions {
    pub(super) subpath: Option<String>,
    pub(super) size: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    pub(super) driver: Option<String>,
    pub(super) driver_opts: BTreeMap<String, String>,
    pub(super) external: Value,
    #[serde(rename = "x-socialweb")]
    pub(super) extension: VolumeExtension,
}

/// The `x-socialweb` of a volume or a mount.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct VolumeExtension {
    pub(super) size: Option<String>,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

/// A secret or a config.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FileDefinition {
    pub(super) file: Option<PathBuf>,
    pub(super) environment: Option<String>,
    pub(super) content: Option<String>,
}

/// The use of a secret or a config.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FileReference {
    pub(super) source: String,
    pub(super) target: Option<String>,
    pub(super) uid: Option<String>,
    pub(super) gid: Option<String>,
    pub(super) mode: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HealthCheck {
    pub(super) test: Vec<String>,
    pub(super) disable: bool,
    pub(super) interval: Option<String>,
    pub(super) timeout: Option<String>,
    pub(super) retries: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Dependency {
    pub(super) condition: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Deploy {
    pub(super) replicas: Option<u32>,
    pub(super) resources: Resources,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Resources {
    pub(super) limits: Amounts,
    pub(super) reservations: Amounts,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Amounts {
    pub(super) cpus: Option<String>,
    pub(super) memory: Option<String>,
    #[serde(flatten)]
    pub(super) other: OtherKeys,
}

/// Returns the text of a scalar, or of each element of a list. A mapping gives `KEY=VALUE`.
pub(super) fn strings(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(items) => items.iter().map(|(key, item)| format!("{key}={}", strings(item).concat())).collect(),
        scalar => vec![scalar.to_string()],
    }
}
