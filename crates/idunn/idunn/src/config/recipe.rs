//! The recipe: a file in the repository that declares how a target (a service or static site) is built, started and
//! checked. Its schema name calls it a target declaration.
//!
//! A recipe only makes requests. The binding, which is the operator's configuration file on the host, must grant them,
//! and defines the runners (build sandboxes). The write lease lets one process at a time write the service's state.
//! Presence requests are Idunn's health probes. A new process is promoted when it takes over from the old one. A slot
//! is one file or directory of the service's data, and CultCache is Idunn's own record file format.

mod program;
mod rules;
#[cfg(test)]
mod tests;
mod upstream;
mod web;

use crate::config::document::text::{
    EnvironmentName, HttpsUrl, LeafName, NameText, Program, RelativePath, ServedDirectory, Sha256, Word,
};
use idunn_runtime::Name;
pub(crate) use program::ExternalDatabase;
pub(crate) use program::{Job, SupervisedProgram};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The bound argument with the path of the state directory.
pub(crate) const STATE_ROOT: &str = "state_root";
/// The bound argument with the path of the state directory that a migration reads.
pub(crate) const PREVIOUS_STATE_ROOT: &str = "previous_state_root";

/// The version of the recipe format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum RecipeSchema {
    /// Version 1.
    #[serde(rename = "gamecult.idunn.target_declaration.v1")]
    V1,
}

/// A repository's `recipe.toml`. It declares a `program`, a `service` or a `static_release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Recipe {
    /// The format version of this file.
    pub(crate) schema: RecipeSchema,
    /// The name that `idunn init` gives the target. A binding may deploy the recipe under any name.
    #[schemars(with = "NameText")]
    pub(crate) target: Name,
    /// A variable that is set to the commit ID in every step.
    pub(crate) source_stamp_environment: Option<EnvironmentName>,
    /// The paths of the required submodules.
    #[serde(default)]
    pub(crate) required_gitlinks: Vec<RelativePath>,
    /// Build and test steps, run in order.
    #[serde(default)]
    pub(crate) steps: Vec<Step>,
    /// Files to download into the source tree before the steps run.
    #[serde(default)]
    pub(crate) external_inputs: Vec<ExternalInput>,
    /// The files and directories of the release.
    #[serde(default)]
    pub(crate) artifacts: Vec<Artifact>,
    /// An unmodified program, which Idunn's supervisor runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) program: Option<SupervisedProgram>,
    /// A service that implements Idunn's protocol.
    pub(crate) service: Option<Service>,
    /// A static site, which has no process.
    pub(crate) static_release: Option<StaticRelease>,
    /// The service's persistent state.
    pub(crate) state: Option<State>,
    /// The capabilities that this target provides to others.
    #[serde(default)]
    pub(crate) provides: Vec<Capability>,
    /// The capabilities that this target needs.
    #[serde(default)]
    pub(crate) dependencies: Vec<Dependency>,
    /// Capabilities whose providers must not run on the same host.
    #[serde(default)]
    pub(crate) conflicts: Vec<Conflict>,
}

/// A command that runs in a build sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    /// The name of the step in logs and messages.
    #[schemars(with = "NameText")]
    pub(crate) id: Name,
    /// A label for messages. It does not affect the order of steps.
    #[serde(default)]
    pub(crate) phase: StepPhase,
    /// The name of a runner in the binding.
    #[schemars(with = "NameText")]
    pub(crate) runner: Name,
    /// The program and its arguments. No shell is involved.
    pub(crate) argv: Vec<Word>,
    /// The working directory, relative to the source tree.
    #[serde(default = "current_directory")]
    pub(crate) working_directory: RelativePath,
    /// The runner's variables and secrets to pass to the step.
    #[serde(default)]
    pub(crate) required_environment: Vec<EnvironmentName>,
}

/// The purpose of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StepPhase {
    /// Preparation.
    Prepare,
    /// Compilation.
    #[default]
    Build,
    /// Unit tests.
    Test,
    /// Acceptance tests.
    Acceptance,
}

/// A file that is downloaded for the build and verified by its digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalInput {
    /// The name of the input in messages.
    #[schemars(with = "NameText")]
    pub(crate) id: Name,
    /// The download URL.
    pub(crate) url: HttpsUrl,
    /// The expected SHA-256 of the file.
    pub(crate) sha256: Sha256,
    /// The runner whose steps use it.
    #[schemars(with = "NameText")]
    pub(crate) runner: Name,
    /// The file's path, relative to the source tree.
    pub(crate) destination: RelativePath,
}

/// A file or directory in the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// The name by which other fields refer to the artifact.
    #[schemars(with = "NameText")]
    pub(crate) id: Name,
    /// Whether the artifact is build output or part of the commit.
    pub(crate) source_kind: SourceKind,
    /// The runner whose steps produce it, for `runner-output`.
    #[schemars(with = "Option<NameText>")]
    pub(crate) runner: Option<Name>,
    /// The artifact's path, relative to the source tree.
    pub(crate) source: RelativePath,
    /// Its name in the release.
    pub(crate) destination: LeafName,
    /// The expected SHA-256 of the artifact, if known in advance.
    pub(crate) expected_sha256: Option<Sha256>,
    /// Whether the file is executable.
    #[serde(default)]
    pub(crate) executable: bool,
    /// The only executable files of a directory, relative to it. If omitted, each file keeps its executable bit.
    #[serde(default)]
    pub(crate) executable_members: BTreeSet<RelativePath>,
}

/// The origin of an artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SourceKind {
    /// The output of build steps.
    RunnerOutput,
    /// Unmodified files from the commit.
    WorktreeTree,
}

/// The launch and health settings of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Service {
    /// The artifact to execute.
    #[schemars(with = "NameText")]
    pub(crate) executable_artifact: Name,
    /// Artifacts that must be installed next to the executable.
    #[serde(default)]
    #[schemars(with = "Vec<NameText>")]
    pub(crate) required_adjacent_artifacts: Vec<Name>,
    /// The command-line arguments.
    #[serde(default)]
    pub(crate) arguments: Vec<Argument>,
    /// The protocol that the service listens with, or `private` if it has no clients.
    pub(crate) transport: Transport,
    /// Whether clients reach it through a stable route.
    #[serde(default)]
    pub(crate) route_required: bool,
    /// The health reporting settings.
    pub(crate) health: Health,
    /// Variables that the binding must set. Those that Idunn sets need not be listed.
    #[serde(default)]
    pub(crate) required_environment: Vec<EnvironmentName>,
    /// Variables that the binding may set.
    #[serde(default)]
    pub(crate) optional_environment: Vec<EnvironmentName>,
}

/// One argument of the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Argument {
    /// A fixed value.
    Literal {
        /// The argument.
        value: Word,
    },
    /// A value from the binding's `argument_bindings`. A service with state can always use `state_root`.
    Binding {
        /// The key in `argument_bindings`.
        #[schemars(with = "NameText")]
        name: Name,
    },
}

/// The protocol of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Transport {
    /// HTTP/1.1.
    Http,
    /// Any protocol over TCP.
    Tcp,
    /// Any protocol over UDP. Presence requests arrive on the same socket.
    Udp,
    /// No client traffic.
    Private,
    /// The reliable UDP protocol of CultMesh.
    Rudp,
}

/// The health reporting settings of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Health {
    /// The health contract that the service's signed presence responses must name.
    #[schemars(with = "NameText")]
    pub(crate) contract: Name,
}

/// Static files that a web server serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StaticRelease {
    /// The artifact to publish.
    #[schemars(with = "NameText")]
    pub(crate) artifact: Name,
    /// Directories of the artifact in which the previous release's files stay available.
    #[serde(default)]
    pub(crate) keep_previous: Vec<RelativePath>,
    /// The page for paths that match no file, such as `index.html` for a site that routes in the browser.
    pub(crate) fallback: Option<ServedDirectory>,
}

/// The persistent state of a service, stored in the binding's `state_root`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct State {
    /// The version of the state format. Change it when older releases cannot read the new format.
    #[schemars(with = "NameText")]
    pub(crate) schema_generation: Name,
    /// The files and directories of the state.
    pub(crate) slots: Vec<StateSlot>,
    /// The migration from earlier generations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) migration: Option<Migration>,
}

/// A program that converts the state of an earlier generation. It runs while writes are paused, reads the old state,
/// and fills an empty directory whose entries then move to the new state root. The old state is not modified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Migration {
    /// The artifact to execute, which may be the service's executable.
    #[schemars(with = "NameText")]
    pub(crate) executable_artifact: Name,
    /// The generations that the migration accepts.
    #[schemars(with = "Vec<NameText>")]
    pub(crate) from_generations: Vec<Name>,
    /// The generation that it produces. Must equal `schema_generation`.
    #[schemars(with = "NameText")]
    pub(crate) to_generation: Name,
    /// The command-line arguments. The bindings `previous_state_root` and `state_root` are the input and output
    /// directories.
    pub(crate) arguments: Vec<Argument>,
}

/// One file or directory of state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateSlot {
    /// The name of the slot.
    #[schemars(with = "NameText")]
    pub(crate) id: Name,
    /// The path, relative to the state root.
    pub(crate) relative_path: RelativePath,
    /// The storage format.
    pub(crate) kind: SlotKind,
    /// The schema of the content.
    #[schemars(with = "NameText")]
    pub(crate) schema: Name,
    /// The process that may write the slot.
    pub(crate) writer: Writer,
    /// Whether the slot can be recovered after a loss.
    pub(crate) recovery: Recovery,
    /// When the service opens it.
    pub(crate) startup: SlotStartup,
}

/// The storage format of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SlotKind {
    /// A CultCache file.
    CultcacheFile,
    /// Any other format.
    ExternalFile,
    /// A directory of files in any format.
    // The digest of the state contract, which running processes sign, does not tell the two external kinds apart.
    #[serde(rename(serialize = "external-file"))]
    ExternalDirectory,
}

/// The process that may write a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Writer {
    /// The one process that holds the write lease.
    ProcessBoundSingleWriter,
    /// The slot is read-only.
    None,
}

/// Whether a slot can be recovered after a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Recovery {
    /// The data is irreplaceable.
    Preserve,
    /// The service can rebuild the data.
    Rebuildable,
    /// Another system holds the authoritative copy.
    ExternalAuthority,
}

/// When a service opens a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SlotStartup {
    /// After it gets the write lease. It creates the slot if necessary.
    CreateOrOpenAfterWriteLease,
    /// At startup, read-only.
    OpenAtStart,
}

/// An interface that a target provides. A dependency must match its capability, schema and compatibility exactly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Capability {
    /// The name of the capability.
    #[schemars(with = "NameText")]
    pub(crate) capability: Name,
    /// The schema of its interface.
    #[schemars(with = "NameText")]
    pub(crate) schema: Name,
    /// The version of the schema.
    #[schemars(with = "NameText")]
    pub(crate) compatibility: Name,
    /// The provider's capacity, which is compared with a dependency's `minimum_capacity`.
    #[serde(default = "one")]
    pub(crate) capacity: u32,
}

/// A capability that a target needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Dependency {
    /// The kind of dependency.
    pub(crate) kind: DependencyKind,
    /// The name of the capability.
    #[schemars(with = "NameText")]
    pub(crate) capability: Name,
    /// The schema of its interface.
    #[schemars(with = "NameText")]
    pub(crate) schema: Name,
    /// The version of the schema.
    #[schemars(with = "NameText")]
    pub(crate) compatibility: Name,
    /// The minimum `capacity` of a provider.
    #[serde(default = "one")]
    pub(crate) minimum_capacity: u32,
    /// When the provider must be ready. Always `before-start` for `bootstrap`.
    pub(crate) startup: Option<DependencyStartup>,
}

/// The kind of a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DependencyKind {
    /// Required before the process starts.
    Bootstrap,
    /// Required.
    Required,
    /// Used if available.
    Optional,
    /// Required, from a provider that all targets share.
    SharedInfrastructure,
    /// Required, from a dedicated provider.
    Private,
    /// Required, from a provider in the binding's `external_capabilities`.
    ExternalOperatorBinding,
}

/// When the provider of a dependency must be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DependencyStartup {
    /// Before the process starts.
    BeforeStart,
    /// Before the process is promoted.
    BeforePromotion,
}

/// A capability whose providers must not run on the same host as this target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Conflict {
    /// The name of the capability.
    #[schemars(with = "NameText")]
    pub(crate) capability: Name,
    /// An explanation for the operator.
    pub(crate) reason: Word,
}

impl Argument {
    /// Returns the name of a bound argument, or `None` for a literal.
    pub(crate) fn bound(&self) -> Option<&str> {
        match self {
            Self::Literal { .. } => None,
            Self::Binding { name } => Some(name.as_str()),
        }
    }
}

impl Recipe {
    /// Whether the service needs a write lease.
    pub(crate) fn needs_write_lease(&self) -> bool {
        let slots = self.state.iter().flat_map(|state| &state.slots);
        slots.into_iter().any(|slot| slot.writer == Writer::ProcessBoundSingleWriter)
    }

    /// Returns the runners that have a step or an external input.
    pub(crate) fn runners(&self) -> BTreeSet<&Name> {
        let of_inputs = self.external_inputs.iter().map(|input| &input.runner);
        self.steps.iter().map(|step| &step.runner).chain(of_inputs).collect()
    }

    /// Looks up an artifact by ID.
    pub fn artifact(&self, id: &Name) -> Option<&Artifact> {
        self.artifacts.iter().find(|artifact| artifact.id == *id)
    }
}

impl Step {
    /// Returns the program to run. Always `Some` in a validated recipe.
    pub(crate) fn program(&self) -> Option<Program> {
        self.argv.first()?.as_str().parse().ok()
    }
}

impl Dependency {
    /// Returns when the provider must be ready.
    pub(crate) fn startup(&self) -> DependencyStartup {
        match self.kind {
            DependencyKind::Bootstrap => DependencyStartup::BeforeStart,
            _ => self.startup.unwrap_or(DependencyStartup::BeforePromotion),
        }
    }
}

fn current_directory() -> RelativePath {
    ".".parse().expect("`.` is a valid relative path")
}

fn one() -> u32 {
    1
}
