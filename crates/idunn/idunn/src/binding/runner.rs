//! The sandboxes that the steps of a build get, as a binding describes them.

use super::{half_gibibyte, text, two_gibibytes, unprivileged};
use crate::document::text::{AbsolutePath, EnvironmentName, ImageReference, NameText, Program, UserAndGroup, Word};
use idunn_runtime::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A sandbox for steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Runner {
    /// What makes the sandbox.
    #[serde(default)]
    pub driver: RunnerDriver,
    /// The image, for `docker` and `podman`.
    pub image: Option<ImageReference>,
    /// The directories of this host that steps see, read-only, for `sandbox`.
    #[serde(default = "system_root")]
    pub root: Vec<AbsolutePath>,
    /// As whom steps run.
    #[serde(default = "unprivileged")]
    pub user: UserAndGroup,
    /// What steps may do.
    #[serde(default = "usual_affordances")]
    pub affordances: Vec<Affordance>,
    /// What steps keep between builds; they see it as `/cache`. It takes the affordance `build-cache`.
    pub cache_root: Option<AbsolutePath>,
    /// The programs that a step may name.
    pub allowed_programs: Vec<Program>,
    /// Variables that steps may ask for.
    #[serde(default)]
    pub environment: BTreeMap<EnvironmentName, Word>,
    /// Secrets that steps may ask for: the variable holds the path at which the step finds the file.
    #[serde(default)]
    pub secret_files: BTreeMap<EnvironmentName, AbsolutePath>,
    /// The network that steps reach: `host` for `sandbox`, a network of the engine for the others. Without it, none.
    #[schemars(with = "Option<NameText>")]
    pub network_profile: Option<Name>,
    /// How much memory the steps may take.
    #[serde(default = "two_gibibytes")]
    #[schemars(range(min = 16))]
    pub memory_mebibytes: u32,
    /// How much processor time, in hundredths of one processor.
    #[serde(default = "two_processors")]
    #[schemars(range(min = 1, max = 100_000))]
    pub cpu_quota_percent: u32,
    /// How many processes and threads.
    #[serde(default = "many_processes")]
    #[schemars(range(min = 1))]
    pub pids_limit: u32,
    /// How large `/tmp` may grow, which is memory.
    #[serde(default = "half_gibibyte")]
    #[schemars(range(min = 1))]
    pub tmpfs_mebibytes: u32,
    /// How much of the disk the tree of a build, with the source in it, and the runner's cache may take together. It is looked
    /// at about once a second, and what has more is ended.
    #[serde(default = "sixteen_gibibytes")]
    #[schemars(range(min = 1))]
    pub disk_mebibytes: u32,
    /// How long one step may take.
    #[serde(default = "half_hour")]
    #[schemars(range(min = 1))]
    pub timeout_seconds: u32,
    /// How much output of one step is kept. The rest is dropped, and counted.
    #[serde(default = "sixteen")]
    #[schemars(range(min = 1))]
    pub log_mebibytes: u32,
}

/// What makes the sandbox of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunnerDriver {
    /// Bubblewrap, with programs of this host.
    #[default]
    Sandbox,
    /// Docker.
    Docker,
    /// Podman.
    Podman,
}

/// Something that a step may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Affordance {
    /// See the source.
    SourceRead,
    /// Leave files that become artifacts.
    ArtifactWrite,
    /// Keep files between builds.
    BuildCache,
    /// Read secrets.
    SecretRead,
    /// Have files fetched whose digests the recipe names.
    ExternalInput,
}

fn system_root() -> Vec<AbsolutePath> {
    vec![text("/usr")]
}

fn usual_affordances() -> Vec<Affordance> {
    vec![Affordance::SourceRead, Affordance::ArtifactWrite]
}

fn sixteen() -> u32 {
    16
}

fn sixteen_gibibytes() -> u32 {
    16_384
}

fn two_processors() -> u32 {
    200
}

fn many_processes() -> u32 {
    1024
}

fn half_hour() -> u32 {
    1800
}
