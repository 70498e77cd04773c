//! The `[runners]` table of a binding (the operator's configuration of a target): sandboxes for build steps.

use super::{default_user, half_gibibyte, parse_default, two_gibibytes};
use crate::config::document::text::{
    AbsolutePath, EnvironmentName, ImageReference, NameText, Program, UserAndGroup, Word,
};
use idunn_runtime::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A sandbox for build steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Runner {
    /// The sandbox implementation.
    #[serde(default)]
    pub(crate) driver: RunnerDriver,
    /// The image, for `docker` and `podman`.
    pub(crate) image: Option<ImageReference>,
    /// Host directories to mount read-only, for `sandbox`.
    #[serde(default = "system_root")]
    pub(crate) root: Vec<AbsolutePath>,
    /// The `uid:gid` that steps run as.
    #[serde(default = "default_user")]
    pub(crate) user: UserAndGroup,
    /// The permissions of steps.
    #[serde(default = "default_affordances")]
    pub(crate) affordances: Vec<StepPermission>,
    /// The build cache directory, mounted at `/cache`. Requires the affordance `build-cache`.
    pub(crate) cache_root: Option<AbsolutePath>,
    /// The programs that a step may run.
    pub(crate) allowed_programs: Vec<Program>,
    /// Environment variables that steps may request.
    #[serde(default)]
    pub(crate) environment: BTreeMap<EnvironmentName, Word>,
    /// Secret files that steps may request. Each variable holds the file's path in the sandbox.
    #[serde(default)]
    pub(crate) secret_files: BTreeMap<EnvironmentName, AbsolutePath>,
    /// The network of steps: `host` for `sandbox`, or a Docker or Podman network. No network if omitted.
    #[schemars(with = "Option<NameText>")]
    pub(crate) network_profile: Option<Name>,
    /// The memory limit, in MiB.
    #[serde(default = "two_gibibytes")]
    #[schemars(range(min = 16))]
    pub(crate) memory_mebibytes: u32,
    /// The CPU limit, in percent of one CPU.
    #[serde(default = "two_cpus")]
    #[schemars(range(min = 1, max = 100_000))]
    pub(crate) cpu_quota_percent: u32,
    /// The maximum number of processes and threads.
    #[serde(default = "default_pids_limit")]
    #[schemars(range(min = 1))]
    pub(crate) pids_limit: u32,
    /// The size of the tmpfs at `/tmp`, in MiB.
    #[serde(default = "half_gibibyte")]
    #[schemars(range(min = 1))]
    pub(crate) tmpfs_mebibytes: u32,
    /// The disk limit for the workspace and the cache together, in MiB. It is checked about once a second, and a step
    /// that exceeds it is killed.
    #[serde(default = "sixteen_gibibytes")]
    #[schemars(range(min = 1))]
    pub(crate) disk_mebibytes: u32,
    /// The timeout of one step, in seconds.
    #[serde(default = "half_hour")]
    #[schemars(range(min = 1))]
    pub(crate) timeout_seconds: u32,
    /// The maximum log size of one step, in MiB. Further output is counted and dropped.
    #[serde(default = "default_log_mebibytes")]
    #[schemars(range(min = 1))]
    pub(crate) log_mebibytes: u32,
}

impl Runner {
    /// Whether build steps have this permission.
    pub(crate) fn allows(&self, permission: StepPermission) -> bool {
        self.affordances.contains(&permission)
    }
}

/// The sandbox implementation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RunnerDriver {
    /// Bubblewrap, using the host's programs.
    #[default]
    Sandbox,
    /// Docker.
    Docker,
    /// Podman.
    Podman,
}

/// A permission of build steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StepPermission {
    /// Read the source.
    SourceRead,
    /// Write files that become artifacts.
    ArtifactWrite,
    /// Keep files between builds.
    BuildCache,
    /// Read secrets.
    SecretRead,
    /// Use the recipe's `external_inputs`.
    ExternalInput,
}

fn system_root() -> Vec<AbsolutePath> {
    vec![parse_default("/usr")]
}

fn default_affordances() -> Vec<StepPermission> {
    vec![StepPermission::SourceRead, StepPermission::ArtifactWrite]
}

fn default_log_mebibytes() -> u32 {
    16
}

fn sixteen_gibibytes() -> u32 {
    16_384
}

fn two_cpus() -> u32 {
    200
}

fn default_pids_limit() -> u32 {
    1024
}

fn half_hour() -> u32 {
    1800
}
