//! The `[program]` table of a recipe, and its expansion into steps, artifacts, state and a service.
//!
//! A recipe is a repository's build and run instructions. `[program]` is its shorthand for an ordinary program, which
//! runs under Idunn's supervisor. The supervisor answers health probes and holds the write lease (the exclusive right
//! to write state) for it. The binding is the operator's configuration, and a generation is a version of the state's
//! format.

use super::{
    Argument, Artifact, Health, Migration, PREVIOUS_STATE_ROOT, Recipe, Recovery, STATE_ROOT, Service, SlotKind,
    SlotStartup, SourceKind, State, StateSlot, Step, StepPhase, Transport, Writer, current_directory,
};
use crate::config::document::Findings;
use crate::config::document::text::{
    EnvironmentName, HostHeader, NameText, RelativePath, ScheduleText, ServedDirectory, UrlPath, UrlPrefix, Word,
};
use idunn_runtime::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The maximum number of workers, and of jobs, of one program.
const MAX_TASKS: usize = 32;

/// The maximum length of `scratch_directories`, and of `state_directories`.
const MAX_WRITABLE_DIRECTORIES: usize = 8;

const DEFAULT_SERVER_ERROR_PERCENT: u32 = 5;

/// A program that does not speak Idunn's protocol. `${PORT}`, `${HOST}`, `${APP_DIRECTORY}` and `${STATE_DIRECTORY}` are
/// replaced in every command except those of `build`, in `directory` and in the values of variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SupervisedProgram {
    /// The program and its arguments. No shell is involved.
    pub(crate) command: Vec<Word>,
    /// Build commands, run in order by the runner `build` after any `[[steps]]`.
    #[serde(default)]
    pub(crate) build: Vec<Vec<Word>>,
    /// The working directory. Defaults to the state directory if there is state, else to `${APP_DIRECTORY}`.
    pub(crate) directory: Option<Word>,
    /// Default values of variables. The binding overrides them.
    #[serde(default)]
    pub(crate) environment: BTreeMap<EnvironmentName, Word>,
    /// Variables that the binding must set.
    #[serde(default)]
    pub(crate) required_environment: Vec<EnvironmentName>,
    /// Entries of the binding's `secret_files` whose variable holds the file's content instead of its path.
    #[serde(default)]
    pub(crate) secret_values: Vec<EnvironmentName>,
    /// The generation of the program's state. Setting it gives the program a state directory and a write lease.
    #[schemars(with = "Option<NameText>")]
    pub(crate) state: Option<Name>,
    /// Converts the state of an earlier generation to the one in `state`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) migration: Option<ProgramMigration>,
    /// The protocol on `PORT`: `http`, `tcp`, or `private` for a worker without a route.
    #[serde(default = "default_transport")]
    pub(crate) transport: Transport,
    /// The health check. By default, `GET /` must not return a server error, a TCP program must accept connections,
    /// and a worker only has to keep running.
    #[serde(default)]
    pub(crate) health: HealthCheck,
    /// Whether a new release with state must first become healthy on a temporary copy of the state while the old
    /// release still serves. Defaults to true, except for workers and with `external_database`.
    pub(crate) trial: Option<bool>,
    /// A command that must exit with 0 before a deployment starts the program, such as a database migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) before_release: Vec<Word>,
    /// Processes that run beside the program, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<NameText, Worker>")]
    pub(crate) workers: BTreeMap<Name, Worker>,
    /// Commands that run on a schedule, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<NameText, Job>")]
    pub(crate) jobs: BTreeMap<Name, Job>,
    /// The directory of the repository in which `build` runs, and that becomes `${APP_DIRECTORY}`. Defaults to the root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_directory: Option<RelativePath>,
    /// Directories below `${APP_DIRECTORY}` that an `nginx-http` route serves itself, by URL path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) static_files: BTreeMap<UrlPrefix, ServedDirectory>,
    /// Directories below `${APP_DIRECTORY}` in which the previous release's files stay available.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keep_previous: Vec<RelativePath>,
    /// Directories below `${APP_DIRECTORY}` of which each instance gets a writable copy in memory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) scratch_directories: Vec<ServedDirectory>,
    /// Directories below `${APP_DIRECTORY}` whose content is kept under the same path in the state directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) state_directories: Vec<ServedDirectory>,
    /// Declares that the program keeps data outside its state directory. Snapshots cover it only with `dump` and `load`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) external_database: Option<ExternalDatabase>,
}

/// A database outside the state directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExternalDatabase {
    /// A command that writes the database's content to standard output.
    #[serde(default)]
    pub(crate) dump: Vec<Word>,
    /// A command that replaces the database's content with the dump on standard input.
    #[serde(default)]
    pub(crate) load: Vec<Word>,
}

impl SupervisedProgram {
    /// Returns `source_directory` or its default.
    pub(super) fn source_root(&self) -> RelativePath {
        self.source_directory.clone().unwrap_or_else(current_directory)
    }
}

/// A process that runs beside a supervised program, and is restarted when it exits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Worker {
    /// The program and its arguments. No shell is involved.
    pub(crate) command: Vec<Word>,
    /// The time between SIGTERM and SIGKILL. Defaults to the program's. With state, requests are held meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3600))]
    pub(crate) stop_seconds: Option<u32>,
}

/// A command that runs on a schedule beside a supervised program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Job {
    /// The program and its arguments. No shell is involved.
    pub(crate) command: Vec<Word>,
    /// Five cron fields in UTC, a descriptor such as `@daily`, or an interval such as `@every 10m`.
    pub(crate) schedule: ScheduleText,
    /// The time after which a run is killed.
    #[serde(default = "one_hour")]
    #[schemars(range(min = 1, max = 604_800))]
    pub(crate) timeout_seconds: u32,
}

/// The state migration of a supervised program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProgramMigration {
    /// The generations that the script accepts.
    #[schemars(with = "Vec<NameText>")]
    pub(crate) from: Vec<Name>,
    /// A script in the repository. Its arguments are the old state directory, read-only, and an empty one to fill.
    pub(crate) script: RelativePath,
}

/// The health check of a supervised program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct HealthCheck {
    /// A path for which `GET` must return a status from 200 to 399.
    pub(crate) http: Option<UrlPath>,
    /// A command that must exit with 0. It gets the program's variables and working directory.
    pub(crate) command: Vec<Word>,
    /// The time that the program has to pass its first check.
    #[schemars(range(min = 1, max = 3600))]
    pub(crate) start_seconds: u32,
    /// The time between checks once the program is healthy.
    #[schemars(range(min = 1, max = 3600))]
    pub(crate) interval_seconds: u32,
    /// The timeout of one check.
    #[schemars(range(min = 1, max = 60))]
    pub(crate) timeout_seconds: u32,
    /// The `Host` header of HTTP checks. Defaults to the host of the binding's `route.public_url`.
    #[serde(skip_serializing)]
    pub(crate) host: Option<HostHeader>,
    /// The share of responses with a 5xx status that opens an incident. Defaults to 5; with 0, none opens.
    #[schemars(range(max = 100))]
    #[serde(skip_serializing)]
    pub(crate) server_error_percent: Option<u32>,
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self {
            http: None,
            command: Vec::new(),
            start_seconds: 60,
            interval_seconds: 10,
            timeout_seconds: 2,
            host: None,
            server_error_percent: None,
        }
    }
}

impl Recipe {
    /// Returns `program.health.server_error_percent` or its default.
    pub(crate) fn server_error_percent(&self) -> u32 {
        let percent = self.program.as_ref().and_then(|program| program.health.server_error_percent);
        percent.unwrap_or(DEFAULT_SERVER_ERROR_PERCENT)
    }

    /// Returns whether `program.before_release` is set.
    pub(crate) fn has_step_before_release(&self) -> bool {
        self.program.as_ref().is_some_and(|program| !program.before_release.is_empty())
    }

    /// Returns whether `program.external_database` is set.
    pub(crate) fn has_external_database(&self) -> bool {
        self.program.as_ref().is_some_and(|program| program.external_database.is_some())
    }

    /// Returns `program.external_database` if it has the commands that include the database in snapshots.
    pub(crate) fn database_commands(&self) -> Option<&ExternalDatabase> {
        self.program.as_ref()?.external_database.as_ref().filter(|database| !database.dump.is_empty())
    }

    /// Returns the longest `stop_seconds` of a worker, by which all deadlines for stopping the program are extended.
    pub(crate) fn worker_stop_time(&self) -> Duration {
        let workers = self.program.iter().flat_map(|program| program.workers.values());
        Duration::from_secs(workers.filter_map(|worker| worker.stop_seconds).max().unwrap_or(0).into())
    }

    /// Fills in the fields that `[program]` stands for. Release records hold the recipe's text and are expanded again
    /// when read, so the result for a given text must never change.
    pub(super) fn expand_program(&mut self, findings: &mut Findings) {
        let Some(program) = self.program.clone() else { return };
        self.check_program(&program, findings);
        let source_root = program.source_root();
        for (index, argv) in program.build.into_iter().enumerate() {
            let step = Step {
                id: parse_literal(&format!("build-{}", index + 1)),
                phase: StepPhase::Build,
                runner: parse_literal("build"),
                argv,
                working_directory: source_root.clone(),
                required_environment: Vec::new(),
            };
            let path = ["program", "build", &index.to_string()];
            findings.add_if(
                step.program().is_none(),
                &path,
                "must begin with the bare name of a program, without a path",
            );
            self.steps.push(step);
        }
        if self.artifacts.is_empty() {
            let runner = self.steps.last().map(|step| step.runner.clone());
            let source_kind = if runner.is_some() { SourceKind::RunnerOutput } else { SourceKind::WorktreeTree };
            self.artifacts.push(Artifact {
                id: parse_literal("app"),
                source_kind,
                runner,
                source: source_root,
                destination: parse_literal("app"),
                expected_sha256: None,
                executable: false,
                executable_members: BTreeSet::new(),
            });
        }
        if let Some(generation) = program.state {
            // A slot declares one file or directory of data. This one covers the whole state directory.
            let slot = StateSlot {
                id: parse_literal("state"),
                relative_path: current_directory(),
                kind: SlotKind::ExternalFile,
                schema: generation.clone(),
                writer: Writer::ProcessBoundSingleWriter,
                recovery: Recovery::Preserve,
                startup: SlotStartup::CreateOrOpenAfterWriteLease,
            };
            let migration = program.migration.map(|migration| self.expand_migration(migration, &generation));
            self.state = Some(State { schema_generation: generation, slots: vec![slot], migration });
        }
        self.service = Some(Service {
            executable_artifact: self.artifacts[0].id.clone(),
            required_adjacent_artifacts: Vec::new(),
            arguments: self.state.iter().map(|_| Argument::Binding { name: parse_literal(STATE_ROOT) }).collect(),
            transport: program.transport,
            route_required: program.transport != Transport::Private,
            health: Health { contract: parse_literal("idunn.supervisor.v1") },
            required_environment: program.required_environment,
            optional_environment: Vec::new(),
        });
    }

    fn expand_migration(&mut self, migration: ProgramMigration, generation: &Name) -> Migration {
        const ARTIFACT: &str = "state-migration";
        self.artifacts.push(Artifact {
            id: parse_literal(ARTIFACT),
            source_kind: SourceKind::WorktreeTree,
            runner: None,
            source: migration.script,
            destination: parse_literal(ARTIFACT),
            expected_sha256: None,
            executable: true,
            executable_members: BTreeSet::new(),
        });
        Migration {
            executable_artifact: parse_literal(ARTIFACT),
            from_generations: migration.from,
            to_generation: generation.clone(),
            arguments: [PREVIOUS_STATE_ROOT, STATE_ROOT]
                .map(|name| Argument::Binding { name: parse_literal(name) })
                .into(),
        }
    }

    fn check_program(&self, program: &SupervisedProgram, findings: &mut Findings) {
        let has_conflicting_table = self.service.is_some() || self.static_release.is_some();
        findings.add_if(
            has_conflicting_table,
            &["program"],
            "cannot be combined with `[service]` or `[static_release]`",
        );
        let mut reject_if = |invalid, field, message| findings.add_if(invalid, &["program", field], message);
        reject_if(program.command.is_empty(), "command", "name the program to run");
        reject_if(program.state.is_some() && self.state.is_some(), "state", "cannot be combined with `[state]`");
        reject_if(
            matches!(program.transport, Transport::Udp | Transport::Rudp),
            "transport",
            "the supervisor does not proxy UDP: use `[service]`",
        );
        if let Some(ProgramMigration { from, .. }) = &program.migration {
            let valid = program.state.as_ref().is_some_and(|generation| !from.is_empty() && !from.contains(generation));
            reject_if(
                !valid,
                "migration",
                "set `state` to the new generation and `migration.from` to the earlier ones",
            );
        }
        if let Some(ExternalDatabase { dump, load }) = &program.external_database {
            reject_if(
                dump.is_empty() != load.is_empty(),
                "external_database",
                "set both `dump` and `load`, or neither",
            );
            reject_if(
                !dump.is_empty() && program.state.is_none(),
                "external_database",
                "`dump` and `load` require `state`, because only a program with state has snapshots",
            );
        }
        let health = &program.health;
        reject_if(health.http.is_some() && !health.command.is_empty(), "health", "set `http` or `command`, not both");
        reject_if(program.workers.len() > MAX_TASKS, "workers", "a program has at most 32 workers");
        reject_if(program.jobs.len() > MAX_TASKS, "jobs", "a program has at most 32 jobs");
        let mut writable: Vec<&Path> = Vec::new();
        for (field, directories) in
            [("scratch_directories", &program.scratch_directories), ("state_directories", &program.state_directories)]
        {
            writable.extend(directories.iter().map(|path| Path::new(path.as_str())));
            writable.sort();
            reject_if(directories.len() > MAX_WRITABLE_DIRECTORIES, field, "a program has at most 8 of them");
            reject_if(
                !directories.is_empty() && writable.windows(2).any(|pair| pair[1].starts_with(pair[0])),
                field,
                "remove the directory that is already part of another entry",
            );
        }
        reject_if(
            !program.state_directories.is_empty() && program.state.is_none(),
            "state_directories",
            "requires `state`; `scratch_directories` are writable without it",
        );
        let paths: BTreeSet<&str> =
            program.static_files.keys().map(|path| path.as_str().trim_end_matches('/')).collect();
        reject_if(paths.len() < program.static_files.len(), "static_files", "names one path twice");
        for served in program.static_files.values() {
            let served = Path::new(served.as_str());
            reject_if(
                program.state_directories.iter().any(|directory| served.starts_with(directory.as_str())),
                "static_files",
                "nginx serves only the release's files: let the program serve those in `state_directories`",
            );
        }
        let workers = program.workers.iter().map(|(name, worker)| ("workers", name, &worker.command));
        let jobs = program.jobs.iter().map(|(name, job)| ("jobs", name, &job.command));
        for (table, name, command) in workers.chain(jobs) {
            findings.add_if(
                command.is_empty(),
                &["program", table, name.as_str(), "command"],
                "name the program to run",
            );
        }
    }
}

fn one_hour() -> u32 {
    3600
}

fn default_transport() -> Transport {
    Transport::Http
}

fn parse_literal<T: std::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("the literal is valid")
}
