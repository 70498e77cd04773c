//! Compares what a recipe asks for with what a binding grants. Anything that does not match refuses the whole.

#[cfg(test)]
mod tests;

use crate::binding::{Affordance, Binding, WorkloadDriver};
use crate::declaration::{Argument, DependencyKind, Recipe, STATE_ROOT, Service, SourceKind, Transport};
use crate::document::text::{EnvironmentName, Revision};
use crate::document::{Document, Findings, Problems};
use crate::plan::Plan;
use idunn_runtime::{Name, PRESENCE_SOCKET};
use std::collections::BTreeSet;
use std::fmt::Display;

/// Where a service finds what Idunn hands it.
pub(crate) const RUNTIME_BUNDLE: &str = "GAMECULT_IDUNN_RUNTIME_BUNDLE";
/// The address on which a routed service listens.
pub(crate) const CANDIDATE_BIND: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";
/// Where a writing service finds its lease.
pub(crate) const PROCESS_WRITE_LEASE: &str = "GAMECULT_IDUNN_PROCESS_WRITE_LEASE";

/// Admits a recipe under a binding.
///
/// # Errors
/// With everything that does not match, each at its place in the file that has to change or that asks for too much.
pub fn admit(recipe: &Document<Recipe>, binding: &Document<Binding>) -> Result<Plan, Problems> {
    let mut comparison = Comparison { recipe, binding, asked: Findings::default(), granted: Findings::default() };
    comparison.compare();
    let mut problems = comparison.asked.in_file(recipe.name(), recipe.text());
    problems.extend(comparison.granted.in_file(binding.name(), binding.text()));
    if problems.is_empty() { Ok(Plan::new(recipe.clone(), binding.clone())) } else { Err(Problems(problems)) }
}

/// Admits the recipe that a commit has.
///
/// # Errors
/// As [`admit`], and when it is no recipe.
pub fn admit_commit(revision: &Revision, recipe: &[u8], binding: &Document<Binding>) -> Result<Plan, Problems> {
    let repository = &binding.repository;
    let name = format!("{}@{revision}:{}", repository.origin, repository.recipe_path);
    admit(&Document::read(&name, recipe)?, binding)
}

impl Binding {
    pub(crate) fn enforces_lease(&self, recipe: &Recipe) -> bool {
        recipe.needs_write_lease() && (self.workload.enforce_lease || recipe.program.is_some())
    }
}

struct Comparison<'a> {
    recipe: &'a Recipe,
    binding: &'a Binding,
    /// What the recipe asks for and does not get.
    asked: Findings,
    /// What the binding grants and nobody asked for.
    granted: Findings,
}

impl Comparison<'_> {
    fn compare(&mut self) {
        let (recipe, binding) = (self.recipe, self.binding);
        self.granted.add_if(recipe.target != binding.target, &["target"], "is not the target of the recipe");
        let gitlinks: BTreeSet<_> = recipe.required_gitlinks.iter().collect();
        self.same(
            "required_gitlinks",
            &["repository", "gitlinks"],
            &gitlinks,
            &binding.repository.gitlinks.keys().collect(),
        );
        let asked: BTreeSet<_> = recipe.steps.iter().map(|step| &step.runner).collect();
        self.same("steps", &["runners"], &asked, &binding.runners.keys().collect());
        self.compare_runners();
        let is_static = binding.workload.driver == WorkloadDriver::StaticRelease;
        match &recipe.service {
            Some(_) if is_static => {
                self.granted.add(&["workload", "driver"], "is for static releases, but the recipe declares a service");
            }
            Some(service) => self.compare_service(service),
            None if !is_static => {
                self.granted.add(&["workload", "driver"], "is for services, but the recipe declares a static release");
            }
            None => self.compare_static(),
        }
        let asked = recipe.dependencies.iter().filter(|one| one.kind == DependencyKind::ExternalOperatorBinding);
        let asked: BTreeSet<_> = asked.map(|one| Typed(&one.capability, &one.schema, &one.compatibility)).collect();
        let external = &binding.external_capabilities;
        let granted = external.iter().map(|one| Typed(&one.capability, &one.schema, &one.compatibility)).collect();
        self.same("dependencies", &["external_capabilities"], &asked, &granted);
        for dependency in recipe.dependencies.iter().filter(|one| one.kind == DependencyKind::ExternalOperatorBinding) {
            let small = |one: &&crate::binding::ExternalCapability| {
                one.capability == dependency.capability && one.capacity < dependency.minimum_capacity
            };
            let found = external.iter().any(|one| small(&one));
            self.granted.add_if(found, &["external_capabilities"], "has less capacity than the recipe needs");
        }
    }

    /// Two sets that must be equal; what is missing or too much is named.
    fn same<T: Ord + Display>(
        &mut self,
        asked_at: &str,
        granted_at: &[&str],
        asked: &BTreeSet<T>,
        granted: &BTreeSet<T>,
    ) {
        for missing in asked.difference(granted) {
            let message =
                format!("asks for `{missing}`, which the binding does not grant in `{}`", granted_at.join("."));
            self.asked.add(&[asked_at], message);
        }
        for extra in granted.difference(asked) {
            let extra = extra.to_string();
            let message = format!("grants `{extra}`, which the recipe does not ask for");
            self.granted.add(&[granted_at, &[extra.as_str()]].concat(), message);
        }
    }

    fn compare_runners(&mut self) {
        let (recipe, binding) = (self.recipe, self.binding);
        for (index, step) in recipe.steps.iter().enumerate() {
            let Some(runner) = binding.runners.get(&step.runner) else { continue };
            let index = index.to_string();
            let program = step.program();
            let allowed = program.as_ref().is_some_and(|program| runner.allowed_programs.contains(program));
            self.asked.add_if(!allowed, &["steps", &index, "argv"], "names a program that the runner does not allow");
            for name in &step.required_environment {
                let stamp = recipe.source_stamp_environment.as_ref() == Some(name);
                if !stamp && !runner.environment.contains_key(name) && !runner.secret_files.contains_key(name) {
                    let message = format!("asks for `{name}`, which the runner does not have");
                    self.asked.add(&["steps", &index, "required_environment"], message);
                }
            }
            let source = runner.affordances.contains(&Affordance::SourceRead);
            self.asked.add_if(!source, &["steps", &index, "runner"], "may not see the source: grant `source-read`");
        }
        let lacks =
            |runner: &Name, what| binding.runners.get(runner).is_some_and(|runner| !runner.affordances.contains(&what));
        for (index, artifact) in recipe.artifacts.iter().enumerate() {
            let made = artifact.source_kind == SourceKind::RunnerOutput;
            let lacks = made && artifact.runner.as_ref().is_some_and(|runner| lacks(runner, Affordance::ArtifactWrite));
            let path = ["artifacts", &index.to_string(), "runner"];
            self.asked.add_if(lacks, &path, "may not leave artifacts: grant `artifact-write`");
        }
        for (index, input) in recipe.external_inputs.iter().enumerate() {
            let path = ["external_inputs", &index.to_string(), "runner"];
            let lacks = lacks(&input.runner, Affordance::ExternalInput);
            self.asked.add_if(lacks, &path, "may not have files fetched: grant `external-input`");
        }
        let stamp = recipe.source_stamp_environment.iter();
        for name in stamp.filter(|name| binding.runners.values().any(|runner| runner.environment.contains_key(*name))) {
            self.asked.add(&["source_stamp_environment"], format!("is `{name}`, which a runner sets itself"));
        }
    }

    fn compare_service(&mut self, service: &Service) {
        let (recipe, binding) = (self.recipe, self.binding);
        let lease = recipe.needs_write_lease();
        let asked: BTreeSet<&str> =
            service.arguments.iter().filter_map(Argument::bound).filter(|name| *name != STATE_ROOT).collect();
        let given = binding.workload.argument_bindings.keys().map(Name::as_str);
        self.same("service", &["workload", "argument_bindings"], &asked, &given.collect());
        let wants_state = service.arguments.iter().filter_map(Argument::bound).any(|name| name == STATE_ROOT);
        self.asked.add_if(
            wants_state && recipe.state.is_none(),
            &["service", "arguments"],
            "take `state_root` without `[state]`",
        );
        self.asked.add_if(
            !wants_state && recipe.state.is_some(),
            &["service", "arguments"],
            "must take `state_root`, because there is `[state]`",
        );
        for (there, name) in [
            (binding.workload.state_root.is_some() && recipe.state.is_none(), "state_root"),
            (binding.workload.state_group.is_some() && recipe.state.is_none(), "state_group"),
        ] {
            self.granted.add_if(there, &["workload", name], "is set, but the recipe declares no state");
        }
        let migrates = recipe.state.as_ref().is_some_and(|state| state.migration.is_some());
        self.granted.add_if(
            binding.workload.previous_state_root.is_some() && !migrates,
            &["workload", "previous_state_root"],
            "is set, but the recipe declares no migration",
        );
        let nobodys = binding.workload.state_group.is_none() && binding.workload.state_root.is_none();
        self.granted.add_if(
            nobodys && recipe.state.is_some(),
            &["workload", "state_group"],
            "is missing, and the recipe declares state: name the group that may write it, which `idunn-provision` makes \
             (without root, name only a `state_root`)",
        );
        let unwanted = binding.process_write_lease.is_some() && !lease;
        self.granted.add_if(unwanted, &["process_write_lease"], "is set, but the recipe declares no writer");
        let overlap = binding.rollout.overlap && lease;
        self.granted.add_if(overlap, &["rollout", "overlap"], "is only for services that write nothing");
        self.compare_environment(service, lease);
        self.compare_route(service);
        self.compare_program();
        if binding.enforces_lease(recipe) {
            let (workload, state) = (&binding.workload, binding.state_root());
            for (paths, field) in
                [(&workload.read_only_paths, "read_only_paths"), (&workload.read_write_paths, "read_write_paths")]
            {
                let inside = paths.iter().any(|path| path.as_path().starts_with(state.as_path()));
                self.granted.add_if(
                    inside,
                    &["workload", field],
                    "must be outside `state_root`, where the lease decides access",
                );
            }
        }
    }

    fn compare_program(&mut self) {
        let Some(program) = &self.recipe.program else { return };
        let workload = &self.binding.workload;
        for name in program.secret_values.iter().filter(|name| !workload.secret_files.contains_key(name)) {
            self.asked.add(
                &["program", "secret_values"],
                format!("`{name}` is not in the binding's `workload.secret_files`"),
            );
        }
        for (findings, table, environment) in
            [(&mut self.asked, "program", &program.environment), (&mut self.granted, "workload", &workload.environment)]
        {
            for name in environment.keys().filter(|name| crate::supervisor::VARIABLES.contains(&name.as_str())) {
                findings.add(&[table, "environment", name.as_str()], "is set by the supervisor: remove it");
            }
        }
    }

    fn compare_environment(&mut self, service: &Service, lease: bool) {
        let workload = &self.binding.workload;
        let own = [
            (RUNTIME_BUNDLE, true),
            (CANDIDATE_BIND, service.route_required),
            (PRESENCE_SOCKET, !service.route_required),
            (PROCESS_WRITE_LEASE, lease),
        ];
        let own: Vec<&str> = own.into_iter().filter_map(|(name, set)| set.then_some(name)).collect();
        let own = [own, vec![crate::binding::PRESENCE_IDENTITY]].concat();
        let is_own = |name: &&EnvironmentName| own.contains(&name.as_str());
        let given: BTreeSet<_> =
            workload.environment.keys().chain(workload.secret_files.keys()).filter(|name| !is_own(name)).collect();
        let required: BTreeSet<_> = service.required_environment.iter().filter(|name| !is_own(name)).collect();
        let accepts_any = self.recipe.program.is_some();
        let optional = given.iter().copied().filter(|name| accepts_any || service.optional_environment.contains(name));
        let asked = required.into_iter().chain(optional).collect();
        self.same("service", &["workload", "environment"], &asked, &given);
    }

    fn compare_route(&mut self, service: &Service) {
        let Some(route) = &self.binding.route else {
            let path = ["service", "route_required"];
            self.asked.add_if(service.route_required, &path, "asks for a route, and the binding has no `[route]`");
            return;
        };
        self.granted.add_if(!service.route_required, &["route"], "is set, but the recipe asks for no route");
        let (is_http, _) = route.stable_endpoint.parts();
        let same = is_http == (service.transport == Transport::Http)
            && route.stable_endpoint.takes_datagrams() == (service.transport == Transport::Udp);
        self.granted.add_if(
            !same,
            &["route", "stable_endpoint"],
            "does not have the transport that the recipe declares",
        );
    }

    fn compare_static(&mut self) {
        let Some(carry) = &self.binding.workload.carry else { return };
        let taken = self.recipe.artifacts.iter().any(|artifact| artifact.destination == carry.destination);
        self.granted.add_if(taken, &["workload", "carry", "destination"], "is the name of an artifact");
    }
}

/// Capability, schema and compatibility, which only match together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Typed<'a>(&'a Name, &'a Name, &'a Name);

impl Display for Typed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.0, self.1, self.2)
    }
}
