//! Semantic validation of a recipe, the TOML file in which a repository says how it is built and run.
//!
//! These checks run after parsing and add each error to `Findings` under its field path. A runner is a build sandbox. A
//! slot is one file or directory of a service's data, and a generation is a version of that data's format. A service
//! may open a writable slot only after it gets the write lease, which one process holds at a time.

use super::{
    Argument, DependencyKind, DependencyStartup, Migration, PREVIOUS_STATE_ROOT, Recipe, STATE_ROOT, SlotStartup,
    SourceKind, State, Transport, Writer,
};
use crate::config::document::{Findings, Strict};
use crate::release::MANIFEST;
use idunn_runtime::Name;

impl Strict for Recipe {
    fn expand(&mut self, findings: &mut Findings) {
        self.expand_program(findings);
    }

    fn check(&self, findings: &mut Findings) {
        findings.add_if(self.artifacts.is_empty(), &["artifacts"], "a release must have at least one artifact");
        check_unique_ids(findings, "steps", self.steps.iter().map(|step| &step.id));
        check_unique_ids(findings, "external_inputs", self.external_inputs.iter().map(|input| &input.id));
        check_unique_ids(findings, "artifacts", self.artifacts.iter().map(|artifact| &artifact.id));
        let destinations = self.artifacts.iter().map(|artifact| &artifact.destination);
        findings.unique(destinations, |index| field_path("artifacts", index, "destination"));
        let paths = self.external_inputs.iter().map(|input| (&input.runner, &input.destination));
        findings.unique(paths, |index| field_path("external_inputs", index, "destination"));
        findings.unique(&self.required_gitlinks, |index| vec!["required_gitlinks".into(), index.into()]);
        self.check_steps(findings);
        self.check_artifacts(findings);
        match (&self.service, &self.static_release) {
            (Some(_), None) if self.program.is_some() => {}
            (Some(_), None) => self.check_service(findings),
            (None, Some(_)) => self.check_static(findings),
            (None, None) => findings.add(&[], "declare a `[program]`, a `[service]` or a `[static_release]`"),
            (Some(_), Some(_)) => {
                findings.add(&["static_release"], "a target is a service or a static release, not both")
            }
        }
        self.check_state(findings);
        self.check_upstream_fields(findings);
        for (index, dependency) in self.dependencies.iter().enumerate() {
            let starts_too_late = dependency.kind == DependencyKind::Bootstrap
                && dependency.startup == Some(DependencyStartup::BeforePromotion);
            let path = ["dependencies", &index.to_string(), "startup"];
            findings.add_if(starts_too_late, &path, "a bootstrap dependency must be `before-start`");
        }
    }
}

impl Recipe {
    fn check_steps(&self, findings: &mut Findings) {
        for (index, step) in self.steps.iter().enumerate() {
            let path = ["steps", &index.to_string(), "argv"];
            findings.add_if(
                step.program().is_none(),
                &path,
                "must begin with the bare name of a program, without a path",
            );
        }
        for (index, input) in self.external_inputs.iter().enumerate() {
            let index = index.to_string();
            let runner_is_used = self.steps.iter().any(|step| step.runner == input.runner)
                || self.artifacts.iter().any(|artifact| artifact.runner.as_ref() == Some(&input.runner));
            findings.add_if(!runner_is_used, &["external_inputs", &index, "runner"], "no step uses this runner");
            let is_root = input.destination.as_str() == ".";
            findings.add_if(is_root, &["external_inputs", &index, "destination"], "must be the path of a file");
        }
    }

    fn check_artifacts(&self, findings: &mut Findings) {
        for (index, artifact) in self.artifacts.iter().enumerate() {
            let is_reserved = artifact.destination.as_str().starts_with(MANIFEST);
            let path = ["artifacts", &index.to_string(), "destination"];
            findings.add_if(is_reserved, &path, "is the name of the release's own manifest");
            let path = ["artifacts", &index.to_string(), "runner"];
            match (artifact.source_kind, &artifact.runner) {
                (SourceKind::RunnerOutput, None) => findings.add(&path, "name the runner whose steps produce it"),
                (SourceKind::RunnerOutput, Some(runner)) => {
                    let runner_is_used = self.runners().contains(runner);
                    findings.add_if(!runner_is_used, &path, "no step uses this runner");
                }
                (SourceKind::WorktreeTree, Some(_)) => {
                    findings.add(&path, "must be omitted for a `worktree-tree` artifact")
                }
                (SourceKind::WorktreeTree, None) => {}
            }
        }
    }

    fn check_service(&self, findings: &mut Findings) {
        let Some(service) = &self.service else { return };
        let executable = self.artifact(&service.executable_artifact);
        let path = ["service", "executable_artifact"];
        findings.add_if(executable.is_none(), &path, "no artifact has this id");
        findings.add_if(
            executable.is_some_and(|artifact| !artifact.executable),
            &path,
            "the artifact is not `executable`",
        );
        for (index, id) in service.required_adjacent_artifacts.iter().enumerate() {
            let path = ["service", "required_adjacent_artifacts", &index.to_string()];
            findings.add_if(self.artifact(id).is_none(), &path, "no artifact has this id");
        }
        let is_private = service.transport == Transport::Private;
        let path = ["service", "transport"];
        findings.add_if(is_private && service.route_required, &path, "a private service has no route");
        let all_variables = service.required_environment.iter().chain(&service.optional_environment);
        findings.unique(all_variables, |_| vec!["service".into(), "optional_environment".into()]);
    }

    fn check_static(&self, findings: &mut Findings) {
        let Some(release) = &self.static_release else { return };
        let missing = self.artifact(&release.artifact).is_none();
        findings.add_if(missing, &["static_release", "artifact"], "no artifact has this id");
        for (is_set, name) in [
            (self.state.is_some(), "state"),
            (!self.provides.is_empty(), "provides"),
            (!self.dependencies.is_empty(), "dependencies"),
            (!self.conflicts.is_empty(), "conflicts"),
        ] {
            findings.add_if(is_set, &[name], "applies only to services, not to static releases");
        }
    }

    fn check_state(&self, findings: &mut Findings) {
        let Some(state) = &self.state else { return };
        findings.add_if(state.slots.is_empty(), &["state", "slots"], "state must have at least one slot");
        findings
            .unique(state.slots.iter().map(|slot| &slot.id), |index| nested_field_path("state", "slots", index, "id"));
        let paths = state.slots.iter().map(|slot| &slot.relative_path);
        findings.unique(paths, |index| nested_field_path("state", "slots", index, "relative_path"));
        for (index, slot) in state.slots.iter().enumerate() {
            let opens_after_lease = slot.startup == SlotStartup::CreateOrOpenAfterWriteLease;
            let is_writable = slot.writer == Writer::ProcessBoundSingleWriter;
            let path = ["state", "slots", &index.to_string(), "startup"];
            findings.add_if(
                is_writable && !opens_after_lease,
                &path,
                "a writable slot must use `create-or-open-after-write-lease`",
            );
            findings.add_if(opens_after_lease && !is_writable, &path, "a read-only slot must use `open-at-start`");
        }
        if let Some(migration) = &state.migration {
            self.check_migration(state, migration, findings);
        }
    }

    fn check_migration(&self, state: &State, migration: &Migration, findings: &mut Findings) {
        let path = |field| ["state", "migration", field];
        let is_executable = self.artifact(&migration.executable_artifact).is_some_and(|artifact| artifact.executable);
        findings.add_if(!is_executable, &path("executable_artifact"), "no `executable` artifact has this id");
        findings.add_if(!self.needs_write_lease(), &["state", "migration"], "requires a writable state slot");
        let generation_differs = migration.to_generation != state.schema_generation;
        findings.add_if(generation_differs, &path("to_generation"), "must be the `schema_generation` of the state");
        let source_generations = &migration.from_generations;
        findings.add_if(
            source_generations.is_empty(),
            &path("from_generations"),
            "list the generations that the migration accepts",
        );
        findings.add_if(
            source_generations.contains(&migration.to_generation),
            &path("from_generations"),
            "must not contain `to_generation`",
        );
        let required_names = [PREVIOUS_STATE_ROOT, STATE_ROOT];
        let bound_names: Vec<&str> = migration.arguments.iter().filter_map(Argument::bound).collect();
        let invalid = required_names.iter().any(|root| !bound_names.contains(root))
            || bound_names.iter().any(|name| !required_names.contains(name));
        let message = "must use the bindings `previous_state_root` and `state_root`, and no others";
        findings.add_if(invalid, &path("arguments"), message);
    }
}

fn check_unique_ids<'a>(findings: &mut Findings, list: &str, ids: impl Iterator<Item = &'a Name>) {
    findings.unique(ids, |index| field_path(list, index, "id"));
}

fn field_path(list: &str, index: &str, name: &str) -> Vec<String> {
    vec![list.to_owned(), index.to_owned(), name.to_owned()]
}

fn nested_field_path(table: &str, list: &str, index: &str, name: &str) -> Vec<String> {
    vec![table.to_owned(), list.to_owned(), index.to_owned(), name.to_owned()]
}
