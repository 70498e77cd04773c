//! Checks that the operator has granted exactly what a repository requests. Runs before each build and in `idunn
//! validate`.
//!
//! The requests are in the repository's *recipe*, and the grants are in the operator's *binding*; both are TOML files.
//! They are compared on build sandboxes (`runners`), variables, the data directory (`state`), routes and external
//! dependencies. Each mismatch is reported under the path of its TOML field.

#[cfg(test)]
mod tests;

use crate::config::binding::{Binding, StepPermission, WorkloadDriver};
use crate::config::document::text::{EnvironmentName, Revision};
use crate::config::document::{Document, Findings, Problems};
use crate::config::plan::Plan;
use crate::config::recipe::{Argument, DependencyKind, Recipe, STATE_ROOT, Service, SourceKind, Transport};
use idunn_runtime::{Name, PROBE_SOCKET_ENV};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The variable with the directory of a process's identity files.
pub(crate) const IDENTITY_BUNDLE_ENV: &str = "GAMECULT_IDUNN_RUNTIME_BUNDLE";
/// The variable with the address on which a routed service listens.
pub(crate) const LISTEN_ADDRESS_ENV: &str = "GAMECULT_IDUNN_CANDIDATE_BIND";
/// The variable with the path of the write lease, the file that names the one process that may write data.
pub(crate) const WRITE_LEASE_ENV: &str = "GAMECULT_IDUNN_PROCESS_WRITE_LEASE";

/// Checks a recipe against a binding and combines them into a plan.
///
/// # Errors
/// Returns every mismatch, with its position in the recipe or the binding.
pub fn admit(recipe: &Document<Recipe>, binding: &Document<Binding>) -> Result<Plan, Problems> {
    let mut comparison =
        Comparison { recipe, binding, recipe_problems: Findings::default(), binding_problems: Findings::default() };
    comparison.compare();
    let mut problems = comparison.recipe_problems.in_file(recipe.name(), recipe.text());
    problems.extend(comparison.binding_problems.in_file(binding.name(), binding.text()));
    if problems.is_empty() { Ok(Plan::new(recipe.clone(), binding.clone())) } else { Err(Problems(problems)) }
}

/// Parses the recipe of a commit and checks it against the binding.
///
/// # Errors
/// Fails like [`admit`], or if the recipe is invalid.
pub(crate) fn admit_commit(revision: &Revision, recipe: &[u8], binding: &Document<Binding>) -> Result<Plan, Problems> {
    let repository = &binding.repository;
    let name = format!("{}@{revision}:{}", repository.origin, repository.recipe_path);
    admit(&Document::read(&name, recipe)?, binding)
}

impl Binding {
    /// Whether the state directory is mounted read-only until a process gets the write lease (the exclusive right to
    /// write).
    pub(crate) fn enforces_lease(&self, recipe: &Recipe) -> bool {
        recipe.needs_write_lease() && (self.workload.enforce_lease || recipe.program.is_some())
    }
}

struct Comparison<'a> {
    recipe: &'a Document<Recipe>,
    binding: &'a Document<Binding>,
    /// Requests that the binding does not grant.
    recipe_problems: Findings,
    /// Grants that the recipe does not request.
    binding_problems: Findings,
}

impl Comparison<'_> {
    fn compare(&mut self) {
        let (recipe, binding) = (self.recipe, self.binding);
        let gitlinks: BTreeSet<_> = recipe.required_gitlinks.iter().collect();
        self.compare_sets(
            "required_gitlinks",
            &["repository", "gitlinks"],
            &gitlinks,
            &binding.repository.gitlinks.keys().collect(),
        );
        let runners = recipe.runners().into_iter();
        let (requested, missing): (BTreeSet<_>, BTreeSet<_>) =
            runners.partition(|runner| binding.runners.contains_key(*runner));
        for runner in missing {
            let steps = recipe.steps.iter().filter(|step| step.runner == *runner);
            let programs: BTreeSet<String> = steps.filter_map(|step| Some(step.program()?.to_string())).collect();
            let message = format!(
                "asks for `{runner}`, which the binding does not grant in `runners`: add `runners.{runner}.allowed_programs = {:?}`",
                Vec::from_iter(programs)
            );
            self.recipe_problems.add(&["steps"], message);
        }
        self.compare_sets("steps", &["runners"], &requested, &binding.runners.keys().collect());
        self.compare_runners();
        let is_static = binding.workload.driver == WorkloadDriver::StaticRelease;
        match &recipe.service {
            Some(_) if is_static => {
                self.binding_problems
                    .add(&["workload", "driver"], "is for static releases, but the recipe declares a service");
            }
            Some(service) => self.compare_service(service),
            None if !is_static => {
                self.binding_problems
                    .add(&["workload", "driver"], "is for services, but the recipe declares a static release");
            }
            None => self.compare_static(),
        }
        self.compare_external_dependencies();
    }

    /// Compares the dependencies on services that Idunn does not run.
    fn compare_external_dependencies(&mut self) {
        let (recipe, binding) = (self.recipe, self.binding);
        let requested = recipe.dependencies.iter().filter(|item| item.kind == DependencyKind::ExternalOperatorBinding);
        let requested: BTreeSet<_> =
            requested.map(|item| Interface(&item.capability, &item.schema, &item.compatibility)).collect();
        let external = &binding.external_capabilities;
        let granted =
            external.iter().map(|item| Interface(&item.capability, &item.schema, &item.compatibility)).collect();
        self.compare_sets("dependencies", &["external_capabilities"], &requested, &granted);
        for dependency in recipe.dependencies.iter().filter(|item| item.kind == DependencyKind::ExternalOperatorBinding)
        {
            let too_small = |item: &&crate::config::binding::ExternalCapability| {
                item.capability == dependency.capability && item.capacity < dependency.minimum_capacity
            };
            let lacks_capacity = external.iter().any(|item| too_small(&item));
            self.binding_problems.add_if(
                lacks_capacity,
                &["external_capabilities"],
                "has less capacity than the recipe needs",
            );
        }
    }

    /// Reports every difference between the requested and the granted set.
    fn compare_sets<T: Ord + Display>(
        &mut self,
        recipe_field: &str,
        binding_field: &[&str],
        requested: &BTreeSet<T>,
        granted: &BTreeSet<T>,
    ) {
        for missing in requested.difference(granted) {
            let message =
                format!("asks for `{missing}`, which the binding does not grant in `{}`", binding_field.join("."));
            self.recipe_problems.add(&[recipe_field], message);
        }
        for extra in granted.difference(requested) {
            let extra = extra.to_string();
            let message = format!("grants `{extra}`, which the recipe does not ask for");
            self.binding_problems.add(&[binding_field, &[extra.as_str()]].concat(), message);
        }
    }

    fn compare_runners(&mut self) {
        let (recipe, binding) = (self.recipe, self.binding);
        for (index, step) in recipe.steps.iter().enumerate() {
            let Some(runner) = binding.runners.get(&step.runner) else { continue };
            let index = index.to_string();
            let program = step.program();
            let allowed = program.as_ref().is_some_and(|program| runner.allowed_programs.contains(program));
            self.recipe_problems.add_if(
                !allowed,
                &["steps", &index, "argv"],
                "names a program that the runner does not allow",
            );
            for name in &step.required_environment {
                let is_commit_variable = recipe.source_stamp_environment.as_ref() == Some(name);
                if !is_commit_variable
                    && !runner.environment.contains_key(name)
                    && !runner.secret_files.contains_key(name)
                {
                    let message = format!("asks for `{name}`, which the runner does not have");
                    self.recipe_problems.add(&["steps", &index, "required_environment"], message);
                }
            }
            let can_read_source = runner.allows(StepPermission::SourceRead);
            self.recipe_problems.add_if(
                !can_read_source,
                &["steps", &index, "runner"],
                "cannot read the source: grant `source-read`",
            );
        }
        let lacks_permission =
            |runner: &Name, permission| binding.runners.get(runner).is_some_and(|runner| !runner.allows(permission));
        for (index, artifact) in recipe.artifacts.iter().enumerate() {
            let is_output = artifact.source_kind == SourceKind::RunnerOutput;
            let is_denied = is_output
                && artifact
                    .runner
                    .as_ref()
                    .is_some_and(|runner| lacks_permission(runner, StepPermission::ArtifactWrite));
            let path = ["artifacts", &index.to_string(), "runner"];
            self.recipe_problems.add_if(is_denied, &path, "cannot write artifacts: grant `artifact-write`");
        }
        let has_upstream_format = binding.has_upstream_format();
        for (index, input) in recipe.external_inputs.iter().enumerate() {
            let path = ["external_inputs", &index.to_string(), "runner"];
            // Upstream has no such affordance. It grants downloads to every runner with a network.
            let network = binding.runners.get(&input.runner).and_then(|runner| runner.network_profile.as_ref());
            let is_implied = has_upstream_format && network.is_some_and(|network| network.as_str() != "none");
            let is_denied = !is_implied && lacks_permission(&input.runner, StepPermission::ExternalInput);
            self.recipe_problems.add_if(is_denied, &path, "cannot use external inputs: grant `external-input`");
        }
        let commit_variable = recipe.source_stamp_environment.iter();
        for name in
            commit_variable.filter(|name| binding.runners.values().any(|runner| runner.environment.contains_key(*name)))
        {
            self.recipe_problems.add(&["source_stamp_environment"], format!("is `{name}`, which a runner sets itself"));
        }
    }

    fn compare_service(&mut self, service: &Service) {
        let (recipe, binding) = (self.recipe, self.binding);
        let needs_lease = recipe.needs_write_lease();
        let requested: BTreeSet<&str> =
            service.arguments.iter().filter_map(Argument::bound).filter(|name| *name != STATE_ROOT).collect();
        let mut granted = BTreeSet::new();
        for (name, value) in &binding.workload.argument_bindings {
            if name.as_str() == STATE_ROOT && recipe.state.is_some() {
                self.binding_problems.add_if(
                    value.as_str() != binding.state_root().as_str(),
                    &["workload", "argument_bindings", STATE_ROOT],
                    "must equal `workload.state_root`, or be omitted",
                );
            } else {
                granted.insert(name.as_str());
            }
        }
        self.compare_sets("service", &["workload", "argument_bindings"], &requested, &granted);
        let wants_state = service.arguments.iter().filter_map(Argument::bound).any(|name| name == STATE_ROOT);
        self.recipe_problems.add_if(
            wants_state && recipe.state.is_none(),
            &["service", "arguments"],
            "use `state_root`, but the recipe has no `[state]`",
        );
        self.recipe_problems.add_if(
            !wants_state && recipe.state.is_some(),
            &["service", "arguments"],
            "must include `state_root`, because the recipe has `[state]`",
        );
        for (is_set, name) in [
            (binding.workload.state_root.is_some() && recipe.state.is_none(), "state_root"),
            (binding.workload.state_group.is_some() && recipe.state.is_none(), "state_group"),
        ] {
            self.binding_problems.add_if(is_set, &["workload", name], "is set, but the recipe declares no state");
        }
        let migrates = recipe.state.as_ref().is_some_and(|state| state.migration.is_some());
        self.binding_problems.add_if(
            binding.workload.previous_state_root.is_some() && !migrates,
            &["workload", "previous_state_root"],
            "is set, but the recipe declares no migration",
        );
        let unconfigured = binding.workload.state_group.is_none() && binding.workload.state_root.is_none();
        self.binding_problems.add_if(
            unconfigured && recipe.state.is_some(),
            &["workload", "state_group"],
            "is required because the recipe declares state: name the group that may write it, which \
             `idunn-provision` creates (without root, set only `state_root`)",
        );
        let has_unused_lease = binding.process_write_lease.is_some() && !needs_lease;
        self.binding_problems.add_if(
            has_unused_lease,
            &["process_write_lease"],
            "is set, but the recipe declares no writer",
        );
        let overlaps_writers = binding.rollout.overlap && needs_lease;
        self.binding_problems.add_if(
            overlaps_writers,
            &["rollout", "overlap"],
            "is only for services that write nothing",
        );
        self.compare_environment(service, needs_lease);
        self.compare_route(service);
        self.compare_program();
        if binding.enforces_lease(recipe) {
            let (workload, state) = (&binding.workload, binding.state_root());
            for (paths, field) in
                [(&workload.read_only_paths, "read_only_paths"), (&workload.read_write_paths, "read_write_paths")]
            {
                let is_inside_state = paths.iter().any(|path| path.as_path().starts_with(state.as_path()));
                self.binding_problems.add_if(
                    is_inside_state,
                    &["workload", field],
                    "must be outside `state_root`, where the lease decides access",
                );
            }
        }
    }

    /// Checks the variables of a `[program]`: an ordinary program that runs under Idunn's supervisor process.
    fn compare_program(&mut self) {
        let Some(program) = &self.recipe.program else { return };
        let workload = &self.binding.workload;
        for name in program.secret_values.iter().filter(|name| !workload.secret_files.contains_key(name)) {
            self.recipe_problems.add(
                &["program", "secret_values"],
                format!("`{name}` is not in the binding's `workload.secret_files`"),
            );
        }
        for (findings, table, environment) in [
            (&mut self.recipe_problems, "program", &program.environment),
            (&mut self.binding_problems, "workload", &workload.environment),
        ] {
            for name in
                environment.keys().filter(|name| crate::workload::supervisor::VARIABLES.contains(&name.as_str()))
            {
                findings.add(&[table, "environment", name.as_str()], "is set by the supervisor: remove it");
            }
        }
    }

    fn compare_environment(&mut self, service: &Service, needs_lease: bool) {
        let workload = &self.binding.workload;
        let builtin = [
            (IDENTITY_BUNDLE_ENV, true),
            (LISTEN_ADDRESS_ENV, service.route_required),
            (PROBE_SOCKET_ENV, !service.route_required),
            (WRITE_LEASE_ENV, needs_lease),
        ];
        let builtin: Vec<&str> = builtin.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
        let builtin = [builtin, vec![crate::config::binding::SERVICE_KEY_ENV]].concat();
        let is_builtin = |name: &&EnvironmentName| builtin.contains(&name.as_str());
        let granted: BTreeSet<_> =
            workload.environment.keys().chain(workload.secret_files.keys()).filter(|name| !is_builtin(name)).collect();
        let required: BTreeSet<_> = service.required_environment.iter().filter(|name| !is_builtin(name)).collect();
        let accepts_any = self.recipe.program.is_some();
        let optional =
            granted.iter().copied().filter(|name| accepts_any || service.optional_environment.contains(name));
        let has_file = self.binding.workload.environment_file.is_some();
        self.binding_problems.add_if(
            has_file && !accepts_any,
            &["workload", "environment_file"],
            "applies only to a `[program]`: a `[service]` gets its secrets through `secret_files`",
        );
        // The file is read only on the host, where a deployment checks it for the other required variables.
        let required = required.into_iter().filter(|name| !has_file || granted.contains(name));
        let requested = required.chain(optional).collect();
        self.compare_sets("service", &["workload", "environment"], &requested, &granted);
    }

    fn compare_route(&mut self, service: &Service) {
        let Some(route) = &self.binding.route else {
            let path = ["service", "route_required"];
            self.recipe_problems.add_if(
                service.route_required,
                &path,
                "asks for a route, and the binding has no `[route]`",
            );
            return;
        };
        self.binding_problems.add_if(!service.route_required, &["route"], "is set, but the recipe asks for no route");
        let is_http = route.stable_endpoint.is_http();
        let transport_matches = is_http == (service.transport == Transport::Http)
            && route.stable_endpoint.is_udp() == matches!(service.transport, Transport::Udp | Transport::Rudp)
            && route.stable_endpoint.is_rudp() == (service.transport == Transport::Rudp);
        self.binding_problems.add_if(
            !transport_matches,
            &["route", "stable_endpoint"],
            "does not have the transport that the recipe declares",
        );
    }

    /// Checks that the host file that `carry` copies into a static site does not replace an artifact.
    fn compare_static(&mut self) {
        let Some(carry) = &self.binding.workload.carry else { return };
        let name_is_taken = self.recipe.artifacts.iter().any(|artifact| artifact.destination == carry.destination);
        self.binding_problems.add_if(
            name_is_taken,
            &["workload", "carry", "destination"],
            "is the name of an artifact",
        );
    }
}

/// Capability, schema and compatibility. All three must match.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Interface<'a>(&'a Name, &'a Name, &'a Name);

impl Display for Interface<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.0, self.1, self.2)
    }
}
