//! The recipe: what a repository says about how it is built, started and judged. It grants itself nothing.

mod program;
mod rules;
#[cfg(test)]
mod tests;

use crate::document::text::{EnvironmentName, HttpsUrl, LeafName, NameText, Program, RelativePath, Sha256, Word};
use idunn_runtime::Name;
pub use program::{HealthCheck, ProgramMigration, SupervisedProgram};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The argument that every service with state finds its state by.
pub(crate) const STATE_ROOT: &str = "state_root";
/// The argument that a migration finds the state by that an older generation wrote.
pub(crate) const PREVIOUS_STATE_ROOT: &str = "previous_state_root";

/// Which version of the recipe's form this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RecipeSchema {
    /// The first.
    #[serde(rename = "gamecult.idunn.target_declaration.v1")]
    V1,
}

/// A repository's `recipe.toml`. It declares a `program`, a `service` or a `static_release`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Recipe {
    /// The form of this file.
    pub schema: RecipeSchema,
    /// What it declares.
    #[schemars(with = "NameText")]
    pub target: Name,
    /// The variable in which every step finds the commit that is built.
    pub source_stamp_environment: Option<EnvironmentName>,
    /// The submodules that must be there, by their paths.
    #[serde(default)]
    pub required_gitlinks: Vec<RelativePath>,
    /// What is run, in this order, to build and to test.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// Files from the network, which the steps find in their tree.
    #[serde(default)]
    pub external_inputs: Vec<ExternalInput>,
    /// What the release consists of.
    #[serde(default)]
    pub artifacts: Vec<Artifact>,
    /// An unmodified program, which Idunn's supervisor runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<SupervisedProgram>,
    /// The process to run.
    pub service: Option<Service>,
    /// For a tree of files without a process.
    pub static_release: Option<StaticRelease>,
    /// What the service keeps.
    pub state: Option<State>,
    /// The capabilities that others may depend on.
    #[serde(default)]
    pub provides: Vec<Capability>,
    /// The capabilities that this depends on.
    #[serde(default)]
    pub dependencies: Vec<Dependency>,
    /// What must not run beside this.
    #[serde(default)]
    pub conflicts: Vec<Conflict>,
}

/// One program that is run in a sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Names the step in logs and messages.
    #[schemars(with = "NameText")]
    pub id: Name,
    /// What the step is for; messages say so. The order of the steps is that of the file.
    #[serde(default)]
    pub phase: StepPhase,
    /// The runner it asks for. What that may do is the operator's to say.
    #[schemars(with = "NameText")]
    pub runner: Name,
    /// The program and its arguments. There is no shell.
    pub argv: Vec<Word>,
    /// Where it runs, below the source tree.
    #[serde(default = "here")]
    pub working_directory: RelativePath,
    /// The variables of the runner that it gets. It gets no others.
    #[serde(default)]
    pub required_environment: Vec<EnvironmentName>,
}

/// What a step is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StepPhase {
    /// To get things ready.
    Prepare,
    /// To build.
    #[default]
    Build,
    /// To test the parts.
    Test,
    /// To test the whole.
    Acceptance,
}

/// A file that is fetched for the steps and must have the digest given here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalInput {
    /// Names the input in messages.
    #[schemars(with = "NameText")]
    pub id: Name,
    /// Where it is fetched.
    pub url: HttpsUrl,
    /// What it must hold.
    pub sha256: Sha256,
    /// The runner whose steps use it.
    #[schemars(with = "NameText")]
    pub runner: Name,
    /// Where they find it, below the source tree.
    pub destination: RelativePath,
}

/// A file or a tree of the release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// Names the artifact elsewhere in this file.
    #[schemars(with = "NameText")]
    pub id: Name,
    /// Whether a step made it or the source has it.
    pub source_kind: SourceKind,
    /// The runner whose steps made it, for `runner-output`.
    #[schemars(with = "Option<NameText>")]
    pub runner: Option<Name>,
    /// Where it is, below the source tree.
    pub source: RelativePath,
    /// Its name in the release.
    pub destination: LeafName,
    /// What it must hold, if that is known beforehand.
    pub expected_sha256: Option<Sha256>,
    /// Whether it is a program.
    #[serde(default)]
    pub executable: bool,
}

/// Where an artifact comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SourceKind {
    /// Steps made it.
    RunnerOutput,
    /// It is part of the source as it was committed.
    WorktreeTree,
}

/// How the service is started, and how it is judged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// The artifact that is its program.
    #[schemars(with = "NameText")]
    pub executable_artifact: Name,
    /// Artifacts that it expects beside its program.
    #[serde(default)]
    #[schemars(with = "Vec<NameText>")]
    pub required_adjacent_artifacts: Vec<Name>,
    /// Its arguments.
    #[serde(default)]
    pub arguments: Vec<Argument>,
    /// What it speaks on its address; `private` when nobody connects to it.
    pub transport: Transport,
    /// Whether clients reach it through a stable route.
    #[serde(default)]
    pub route_required: bool,
    /// How it tells its health.
    pub health: Health,
    /// The variables that it cannot do without. Those that Idunn itself sets are always there and need no mention.
    #[serde(default)]
    pub required_environment: Vec<EnvironmentName>,
    /// The variables that it takes when the operator sets them.
    #[serde(default)]
    pub optional_environment: Vec<EnvironmentName>,
}

/// One argument of the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Argument {
    /// As it stands here.
    Literal {
        /// The argument.
        value: Word,
    },
    /// What the operator's binding says under this name. `state_root` is always there for a service with state.
    Binding {
        /// The name.
        #[schemars(with = "NameText")]
        name: Name,
    },
}

/// What a service speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// HTTP/1.1.
    Http,
    /// Anything over TCP.
    Tcp,
    /// Anything over UDP, and questions about its presence among it.
    Udp,
    /// Nothing that clients would connect to.
    Private,
}

/// How a service tells its health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Health {
    /// The contract that its signed answers name.
    #[schemars(with = "NameText")]
    pub contract: Name,
}

/// A tree of files that a web server shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StaticRelease {
    /// The artifact that is shown.
    #[schemars(with = "NameText")]
    pub artifact: Name,
}

/// What a service keeps, below the operator's state root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct State {
    /// Changes when an older release could not read what this one writes.
    #[schemars(with = "NameText")]
    pub schema_generation: Name,
    /// Its parts.
    pub slots: Vec<StateSlot>,
    /// How state of an older generation is brought forward.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<Migration>,
}

/// A program that makes state of this generation from that of an older one. It runs once nobody can write, reads the state
/// where it was, and fills an empty directory, whose entries then move to the new state root. What there was stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Migration {
    /// The program: an artifact, which may be the service's own.
    #[schemars(with = "NameText")]
    pub executable_artifact: Name,
    /// The generations that it takes.
    #[schemars(with = "Vec<NameText>")]
    pub from_generations: Vec<Name>,
    /// The generation that it makes, which is the state's.
    #[schemars(with = "NameText")]
    pub to_generation: Name,
    /// Its arguments. The bindings `previous_state_root` and `state_root` are where it reads and where it writes.
    pub arguments: Vec<Argument>,
}

/// One file or directory of state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StateSlot {
    /// Names the slot.
    #[schemars(with = "NameText")]
    pub id: Name,
    /// Where it is, below the state root.
    pub relative_path: RelativePath,
    /// What it is.
    pub kind: SlotKind,
    /// The schema of what it holds.
    #[schemars(with = "NameText")]
    pub schema: Name,
    /// Who writes it.
    pub writer: Writer,
    /// What its loss would mean.
    pub recovery: Recovery,
    /// When the service opens it.
    pub startup: SlotStartup,
}

/// What a slot is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SlotKind {
    /// A CultCache file.
    CultcacheFile,
    /// Anything else.
    ExternalFile,
}

/// Who writes a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Writer {
    /// The one process that holds the write lease.
    ProcessBoundSingleWriter,
    /// Nobody.
    None,
}

/// What the loss of a slot would mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Recovery {
    /// It must be kept.
    Preserve,
    /// The service can make it again.
    Rebuildable,
    /// Somebody else has the original.
    ExternalAuthority,
}

/// When a service opens a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SlotStartup {
    /// When it holds the write lease; it makes the slot if it is not there.
    CreateOrOpenAfterWriteLease,
    /// At once, to read.
    OpenAtStart,
}

/// Something that a target does for others. Capability, schema and compatibility must match to the letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Capability {
    /// What is done.
    #[schemars(with = "NameText")]
    pub capability: Name,
    /// In which form.
    #[schemars(with = "NameText")]
    pub schema: Name,
    /// In which version of it.
    #[schemars(with = "NameText")]
    pub compatibility: Name,
    /// For how many at a time.
    #[serde(default = "one")]
    pub capacity: u32,
}

/// A capability that a target needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Dependency {
    /// How it is needed.
    pub kind: DependencyKind,
    /// What is needed.
    #[schemars(with = "NameText")]
    pub capability: Name,
    /// In which form.
    #[schemars(with = "NameText")]
    pub schema: Name,
    /// In which version of it.
    #[schemars(with = "NameText")]
    pub compatibility: Name,
    /// How much of it.
    #[serde(default = "one")]
    pub minimum_capacity: u32,
    /// By when. `bootstrap` is always `before-start`.
    pub startup: Option<DependencyStartup>,
}

/// How a dependency is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DependencyKind {
    /// Before the process starts.
    Bootstrap,
    /// Always.
    Required,
    /// When it is there.
    Optional,
    /// Always, and one provider serves everybody.
    SharedInfrastructure,
    /// Always, and from a provider of its own.
    Private,
    /// Always, from outside, where the operator's binding says.
    ExternalOperatorBinding,
}

/// By when a dependency is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DependencyStartup {
    /// Before the process starts.
    BeforeStart,
    /// Before it takes over.
    BeforePromotion,
}

/// Something that must not run beside this target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Conflict {
    /// Whoever provides this.
    #[schemars(with = "NameText")]
    pub capability: Name,
    /// Why.
    pub reason: Word,
}

impl Argument {
    /// The name under which the operator's binding has it, unless it stands in the recipe.
    #[must_use]
    pub fn bound(&self) -> Option<&str> {
        match self {
            Self::Literal { .. } => None,
            Self::Binding { name } => Some(name.as_str()),
        }
    }
}

impl Recipe {
    /// Whether its process may write only with a write lease.
    #[must_use]
    pub fn needs_write_lease(&self) -> bool {
        let slots = self.state.iter().flat_map(|state| &state.slots);
        slots.into_iter().any(|slot| slot.writer == Writer::ProcessBoundSingleWriter)
    }

    /// The artifact of that name.
    #[must_use]
    pub fn artifact(&self, id: &Name) -> Option<&Artifact> {
        self.artifacts.iter().find(|artifact| artifact.id == *id)
    }
}

impl Step {
    /// The program it runs. A recipe without one was refused.
    #[must_use]
    pub fn program(&self) -> Option<Program> {
        self.argv.first()?.as_str().parse().ok()
    }
}

impl Dependency {
    /// By when it must be there.
    #[must_use]
    pub fn startup(&self) -> DependencyStartup {
        match self.kind {
            DependencyKind::Bootstrap => DependencyStartup::BeforeStart,
            _ => self.startup.unwrap_or(DependencyStartup::BeforePromotion),
        }
    }
}

fn here() -> RelativePath {
    ".".parse().expect("it is the directory itself")
}

fn one() -> u32 {
    1
}
