//! The desired state of a project. Unlike [`Settings`](crate::Settings), it is complete: a run removes what it omits.

use crate::{HealthCheck, ImageDefaults};
use oci::Architecture;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The services of one project.
pub const MAX_SERVICES: usize = 32;
/// The mounts of one service.
pub const MAX_MOUNTS: usize = 32;
/// The files that one service mounts.
pub const MAX_FILES: usize = 256;
/// The size of those files together. They share a Secret with the variables.
pub const MAX_FILE_BYTES: usize = 512 << 10;
/// The size of a project as JSON.
pub const MAX_PROJECT_BYTES: usize = 4 << 20;

/// Whether a service can add a capability. Others would give a token that may only deploy control of the node.
pub fn can_add_capability(name: &str) -> bool {
    node_api::capabilities::is_confined(name, node_api::capabilities::Sharing::default())
}

/// The input of one run.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Project {
    /// A cluster has at most one project, and refuses a run with another name.
    pub name: String,
    /// The services, in any order.
    pub services: Vec<Service>,
    /// The time in which all releases must work. The default is 600.
    pub timeout_seconds: Option<u32>,
    /// The author of the releases. A gateway sets it from the caller.
    #[serde(skip)]
    pub author: Option<String>,
}

/// One app of a project. A server refuses the fields of a later version, so that it drops no setting.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Service {
    /// The name of the app.
    pub name: String,
    /// Further host names in the cluster, in lowercase. They may have underscores and dots.
    pub aliases: BTreeSet<String>,
    /// The image.
    pub image: Image,
    /// The architecture of the nodes.
    pub architecture: Option<Architecture>,
    /// Replaces the image's entrypoint, and discards its arguments.
    pub entrypoint: Vec<String>,
    /// Replaces the image's arguments.
    pub arguments: Vec<String>,
    /// Replaces the image's working directory.
    pub working_directory: Option<String>,
    /// `USER[:GROUP]`, with names or numbers.
    pub user: Option<String>,
    /// The supplemental groups.
    pub groups: Vec<u32>,
    /// A DNS label. The default is the app's name, unless it has several replicas.
    pub hostname: Option<String>,
    /// The address of each further name in `/etc/hosts`.
    pub extra_hosts: BTreeMap<String, String>,
    /// The variables, which are stored as secrets. One without a value keeps the deployed value, if it has one.
    pub variables: BTreeMap<String, Option<String>>,
    /// The names of the file's variables that the service refers to, and that have a value, and the paths of its optional
    /// dotenv files that have content. Its release records them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub given_variables: BTreeSet<String>,
    /// The names of the variables that are not set, each with the keys of [`Self::variables`] that may refer to it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unset_variables: BTreeMap<String, BTreeSet<String>>,
    /// The paths of its optional dotenv files that do not exist.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_env_files: BTreeSet<String>,
    /// See [`Settings::url_variables`](crate::Settings::url_variables).
    pub url_variables: BTreeMap<String, String>,
    /// The mount at each absolute path. An image's volume that none of them covers is persistent too.
    pub mounts: BTreeMap<String, Mount>,
    /// Whether [`Self::port`] is published at a URL.
    pub has_url: bool,
    /// The TCP port that a ready Pod has opened. Without one, the server may take that of the image.
    pub port: Option<u16>,
    /// See [`Settings::health_path`](crate::Settings::health_path). It takes precedence over the health check.
    pub health_path: Option<String>,
    /// Replaces the image's health check. One with an empty command disables that, and the wait for the image's port.
    pub health_check: Option<HealthCheck>,
    /// The host names that the file declares. A preview ignores them.
    pub domains: Vec<String>,
    /// The host names of the command line, which stay in later runs.
    pub added_domains: Vec<String>,
    /// The host names to remove.
    pub removed_domains: Vec<String>,
    /// See [`Settings::short_name`](crate::Settings::short_name). It stays in later runs.
    pub short_name: Option<String>,
    /// The apps that must be ready, or must have completed, before this one starts.
    pub depends_on: BTreeSet<String>,
    /// Whether it is a *one-time service*, which runs to completion in a deployment, and not at a wake.
    pub runs_once: bool,
    /// See [`Settings::release_command`](crate::Settings::release_command).
    pub release_command: Vec<String>,
    /// The number of Pods, at least 1. Without one, an app keeps its number.
    pub replicas: Option<u32>,
    /// The resources that each Pod reserves.
    pub reservations: Resources,
    /// The resources that each Pod can use.
    pub limits: Resources,
    /// The signal that stops the container, such as `SIGINT`.
    pub stop_signal: Option<String>,
    /// The time from that signal to SIGKILL. The default is 10.
    pub stop_grace_seconds: Option<u32>,
    /// Capabilities that [`can_add_capability`] accepts.
    pub added_capabilities: Vec<String>,
    /// Capabilities without `CAP_`, or `ALL`.
    pub dropped_capabilities: Vec<String>,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// Whether set-ID programs gain no privileges.
    pub no_new_privileges: bool,
    /// Whether standard input stays open.
    pub stdin: bool,
    /// Whether the container has a terminal.
    pub tty: bool,
}

/// The image of a service. Its release keeps this, so that a later run can tell whether the image has changed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Image {
    /// The name in the Compose file. It is empty if the project builds the image.
    pub name: String,
    /// The reference that nodes pull. It may be empty in a dry run.
    pub reference: String,
    /// The ID in Docker or Podman, if the image was uploaded from there.
    pub id: Option<String>,
    /// Its declarations. Only a dry run may lack them.
    pub defaults: Option<ImageDefaults>,
}

/// Amounts of memory and CPU time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resources {
    /// The memory.
    #[serde(rename = "memoryMiB")]
    pub memory_mib: Option<u32>,
    /// Thousandths of a CPU.
    pub cpu_millis: Option<u32>,
}

/// The content of a path in the container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Mount {
    /// A persistent volume.
    Volume {
        /// Any text that identifies the volume in the project. Without one, the volume belongs to this service and path.
        name: Option<String>,
        /// The directory of the volume to mount.
        sub_path: Option<String>,
        /// See [`Volume::size_mib`](crate::Volume::size_mib).
        #[serde(rename = "sizeMiB")]
        size_mib: Option<u32>,
        /// Whether the service only reads it.
        #[serde(default)]
        read_only: bool,
    },
    /// A read-only file.
    File(File),
    /// A read-only directory with at least one file. The keys are relative paths with `/`.
    Directory(BTreeMap<String, File>),
    /// An empty directory in memory.
    Memory {
        /// Its limit.
        #[serde(rename = "sizeMiB")]
        size_mib: Option<u32>,
    },
    /// The image's own files, which are not persistent even if the image declares a volume here.
    Image,
}

/// A file that belongs to a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct File {
    /// The content in base64.
    pub content: String,
    /// The permission bits. Its owner is root.
    pub mode: u32,
    /// A rollback keeps the current content of a secret, as it does for variables.
    pub is_secret: bool,
}

/// The result of a run.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeployedProject {
    /// Whether the cluster did not exist before the run.
    pub cluster_created: bool,
    /// The time at which the cluster is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<jiff::Timestamp>,
    /// Identifies the releases of this run.
    pub deployed_at: String,
    /// The services, each after its dependencies.
    pub services: Vec<DeployedService>,
    /// The apps that are no longer in the project. They are deleted once the run has worked.
    pub removed: Vec<String>,
    /// The manifests of a dry run. The values of their Secrets are empty.
    pub objects: Vec<serde_json::Value>,
    /// The mistakes that do not prevent the run.
    pub warnings: Vec<String>,
}

/// The result of a run for one service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeployedService {
    /// The name of the app.
    pub name: String,
    /// Whether it gets a release.
    pub changed: bool,
    /// Its URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The image of the last release that has worked. For a new preview, that is the release of its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_image: Option<Image>,
    /// The image that [`Image::name`] selects in the account's registry, if the service has no reference yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_image: Option<Image>,
}
