//! Validates a binding (the operator's configuration of a target), and checks the bindings of a host for conflicts.
//!
//! A target is a service or static site, and a runner is a build sandbox. A route forwards the `stable_endpoint`, which
//! clients use, to a process on one of the private ports. Each check adds its error to `Findings` under the path of a
//! TOML field.

use super::{Binding, RouteDriver, Runner, RunnerDriver, Selection, StepPermission, Strategy, WorkloadDriver};
use crate::config::document::text::{AbsolutePath, EnvironmentName};
use crate::config::document::{Document, Findings, Problems, Strict};
use std::collections::BTreeMap;

/// The prefix of variables that only Idunn may set.
pub(crate) const RESERVED_PREFIX: &str = "GAMECULT_IDUNN_";
/// The variable with the path of a service's signing key.
pub(crate) const SERVICE_KEY_ENV: &str = "GAMECULT_RUNTIME_PRESENCE_IDENTITY";
/// Suffixes of variable names that suggest a secret.
const SECRET_SUFFIXES: [&str; 5] = ["PASSWORD", "PASSWD", "SECRET", "TOKEN", "PRIVATE_KEY"];

impl Strict for Binding {
    fn check(&self, findings: &mut Findings) {
        self.check_repository(findings);
        for (name, runner) in &self.runners {
            check_runner(name.as_str(), runner, findings);
        }
        check_environment(&["workload"], &self.workload.environment, &self.workload.secret_files, findings);
        if self.workload.driver == WorkloadDriver::StaticRelease {
            self.check_static(findings);
        } else {
            let workload = &self.workload;
            // `carry` copies a host file into each release of a static site.
            findings.add_if(workload.carry.is_some(), &["workload", "carry"], "requires the driver `static-release`");
            findings.add_if(
                workload.current_link.is_some(),
                &["workload", "current_link"],
                "requires the driver `static-release`",
            );
        }
        let uses_systemd = self.workload.driver == WorkloadDriver::SystemdTransient;
        let has_unused_prefix = self.workload.unit_prefix.is_some() && !uses_systemd;
        findings.add_if(has_unused_prefix, &["workload", "unit_prefix"], "requires the driver `systemd-transient`");
        self.check_route(findings);
        let stops_first = self.rollout.strategy == Strategy::StopThenStart;
        let path = ["rollout", "strategy"];
        findings.add_if(
            stops_first && self.route.is_some(),
            &path,
            "would leave clients of the route without a service",
        );
        findings.add_if(stops_first && self.rollout.overlap, &["rollout", "overlap"], "contradicts `stop-then-start`");
        if let Some(placement) = &self.placement {
            findings.add_if(placement.nodes.len() != 1, &["placement", "nodes"], "name exactly one host");
        }
        for (index, external) in self.external_capabilities.iter().enumerate() {
            let invalid = external.health_path.is_some() && !external.endpoint.is_http();
            let path = ["external_capabilities", &index.to_string(), "health_path"];
            findings.add_if(invalid, &path, "requires an `http://` endpoint");
        }
        if let Some(incidents) = &self.incidents {
            let program = incidents.command.first().map(|word| word.as_str().parse::<AbsolutePath>());
            let path = ["incidents", "command"];
            findings.add_if(matches!(program, Some(Err(_))), &path, "must begin with the absolute path of a program");
            let no_destination = program.is_none() && incidents.webhook_file.is_none();
            findings.add_if(no_destination, &["incidents"], "set `webhook_file` or `command`");
        }
        self.check_paths(findings);
        self.check_web(findings);
        self.check_backup(findings);
        self.check_environment_file(findings);
        self.check_upstream_fields(findings);
    }

    fn find_unsupported(text: &str, findings: &mut Findings) {
        super::upstream::find_unsupported(text, findings);
    }
}

impl Binding {
    fn check_repository(&self, findings: &mut Findings) {
        let repository = &self.repository;
        let pinned = repository.selection == Selection::PinnedObject;
        let signed = repository.selection == Selection::SignedRelease;
        for (is_required, is_set, name) in [
            (pinned, repository.pinned_revision.is_some(), "pinned_revision"),
            (signed, repository.release_authority_store.is_some(), "release_authority_store"),
        ] {
            let path = ["repository", name];
            findings.add_if(is_required && !is_set, &path, "is missing, but this `selection` requires it");
            findings.add_if(!is_required && is_set, &path, "is not used with this `selection`");
        }
        let has_unused_credentials =
            repository.credentials_file.is_some() && (repository.origin.is_local() || repository.origin.is_ssh());
        findings.add_if(has_unused_credentials, &["repository", "credentials_file"], "requires an `https://` origin");
        let uses_ssh = repository.origin.is_ssh() || repository.gitlinks.values().any(|link| link.origin.is_ssh());
        let path = ["repository", "ssh_key_file"];
        findings.add_if(
            uses_ssh && repository.ssh_key_file.is_none(),
            &path,
            "is missing, but an SSH origin requires it",
        );
        findings.add_if(!uses_ssh && repository.ssh_key_file.is_some(), &path, "requires an SSH origin");
        let valid_timeouts = 1..=86_400;
        findings.add_if(
            !valid_timeouts.contains(&repository.timeout_seconds),
            &["repository", "timeout_seconds"],
            "must be from 1 to 86400",
        );
        findings.add_if(repository.maximum_mebibytes == 0, &["repository", "maximum_mebibytes"], "must be at least 1");
    }

    fn check_static(&self, findings: &mut Findings) {
        findings.add_if(
            self.process_write_lease.is_some(),
            &["process_write_lease"],
            "applies only to services, not to static releases",
        );
        let workload = &self.workload;
        for (is_set, name) in [
            (workload.state_root.is_some(), "state_root"),
            (workload.previous_state_root.is_some(), "previous_state_root"),
            (workload.state_group.is_some(), "state_group"),
            (workload.enforce_lease, "enforce_lease"),
            (workload.isolate_trial.is_some(), "isolate_trial"),
            (workload.open_files.is_some(), "open_files"),
            (!workload.read_only_paths.is_empty(), "read_only_paths"),
            (!workload.read_write_paths.is_empty(), "read_write_paths"),
            (!workload.devices.is_empty(), "devices"),
            (!workload.environment.is_empty(), "environment"),
            (!workload.secret_files.is_empty(), "secret_files"),
            (!workload.argument_bindings.is_empty(), "argument_bindings"),
        ] {
            findings.add_if(is_set, &["workload", name], "applies only to services, not to static releases");
        }
        let has_service_rollout = self.rollout.strategy == Strategy::StopThenStart || self.rollout.overlap;
        findings.add_if(
            has_service_rollout,
            &["rollout"],
            "`strategy` and `overlap` apply only to services, not to static releases",
        );
        let paths_overlap = is_nested(&self.current_link(), &self.release_root());
        findings.add_if(paths_overlap, &["workload", "current_link"], "must be outside `release_root`");
    }

    fn check_route(&self, findings: &mut Findings) {
        let Some(route) = &self.route else { return };
        let lacks_ports = !self.is_site() && route.private_port_start == 0;
        findings.add_if(lacks_ports, &["route", "private_port_start"], "is missing, but a service requires it");
        let too_few = !self.is_site() && route.private_port_end <= route.private_port_start;
        findings.add_if(
            too_few,
            &["route", "private_port_end"],
            "must be greater than `private_port_start`: two instances run side by side",
        );
        let too_many = route.private_port_end.saturating_sub(route.private_port_start) >= 100;
        findings.add_if(
            too_many,
            &["route", "private_port_end"],
            "must be less than 100 ports from `private_port_start`",
        );
        let is_http = route.stable_endpoint.is_http();
        let listen_address = route.stable_endpoint.address();
        let stable_port_is_private =
            (route.private_port_start..=route.private_port_end).contains(&listen_address.port());
        findings.add_if(
            stable_port_is_private,
            &["route", "stable_endpoint"],
            "must have a port outside the private ones",
        );
        let lacks_http_scheme = route.driver == RouteDriver::NginxHttp && !is_http;
        findings.add_if(
            lacks_http_scheme,
            &["route", "stable_endpoint"],
            "must begin with `http://` for the driver `nginx-http`",
        );
        let is_l4 = matches!(route.driver, RouteDriver::L4 | RouteDriver::NginxStreamUdp);
        let is_udp = route.stable_endpoint.is_udp();
        let path = ["route", "stable_endpoint"];
        let message = "UDP requires the driver `l4`, because nginx drops UDP sessions on every reload";
        findings.add_if(is_udp && !is_l4, &path, message);
        let is_wildcard_udp = is_udp && listen_address.ip().is_unspecified();
        findings.add_if(
            is_wildcard_udp,
            &path,
            "must be a specific address of this host, because UDP replies are sent from it",
        );
        let public_url = route.public_url.as_ref().map(|url| url.parts());
        let path = ["route", "public_url"];
        findings.add_if(
            public_url.is_some() && route.driver != RouteDriver::NginxHttp,
            &path,
            "needs the driver `nginx-http`",
        );
        let port_conflicts = public_url.is_some_and(|(_, _, port)| route.uses_port(port));
        findings.add_if(port_conflicts, &path, "must have a port other than the stable and private ones");
        findings.add_if(
            public_url.is_none() && !route.public_addresses.is_empty(),
            &["route", "public_addresses"],
            "requires `public_url`",
        );
    }

    /// Rejects files that Idunn trusts (authority files) if the service or a runner could write and therefore forge
    /// them.
    fn check_paths(&self, findings: &mut Findings) {
        let authority_files = self.authority_files();
        for (index, (field, path)) in authority_files.iter().enumerate() {
            let duplicate = authority_files[..index].iter().any(|(_, other)| other == path);
            findings.add_if(duplicate, field, "is the path of another authority file");
            let writable = self.writable_paths().any(|writable| is_nested(&writable, path));
            findings.add_if(writable, field, "is writable by the service or a runner");
        }
        let previous = self.workload.previous_state_root.as_ref();
        let paths_overlap = previous.is_some_and(|previous| is_nested(previous, &self.state_root()));
        findings.add_if(paths_overlap, &["workload", "previous_state_root"], "must be outside `state_root`");
        // The steward, an unprivileged user, owns the directory of a file that pauses deployments, and could replace
        // anything in it.
        let Some(steward) = &self.brakes.steward else { return };
        let field = ["brakes", "steward", "store"];
        let steward_dir = parent(&steward.store);
        let others = authority_files.iter().filter(|(name, _)| **name != field);
        let shares_directory = steward_dir.is_none_or(|steward_dir| {
            let mut directories = others.filter_map(|(_, path)| parent(path));
            directories.any(|other| steward_dir.starts_with(other) || other.starts_with(steward_dir))
        });
        findings.add_if(
            shares_directory,
            &field,
            "must be in a directory of its own, apart from every other authority file",
        );
    }

    /// Lists the files whose content Idunn trusts, each with the field that configures it. They include the brakes
    /// (pause switches), the trust anchor (the service's public key) and the write lease (which names the process that
    /// may write).
    fn authority_files(&self) -> Vec<(&'static [&'static str], AbsolutePath)> {
        let mut files: Vec<(&'static [&'static str], AbsolutePath)> = vec![
            (&["brakes", "deployment_store"], self.deployment_brake()),
            (&["brakes", "lifecycle_store"], self.lifecycle_brake()),
        ];
        if self.workload.driver != WorkloadDriver::StaticRelease {
            files.push((&["runtime_identity", "trust_anchor_store"], self.trust_anchor()));
            files.push((&["process_write_lease", "record_path"], self.write_lease_record()));
        }
        files.extend(
            self.repository
                .release_authority_store
                .clone()
                .map(|path| (&["repository", "release_authority_store"][..], path)),
        );
        files.extend(
            self.brakes.steward.as_ref().map(|steward| (&["brakes", "steward", "store"][..], steward.store.clone())),
        );
        files.extend(self.route_config().map(|path| (&["route", "config_path"][..], path)));
        files
    }

    fn writable_paths(&self) -> impl Iterator<Item = AbsolutePath> {
        let is_service = self.workload.driver != WorkloadDriver::StaticRelease;
        let state = is_service.then(|| self.state_root());
        let cached = self.runners.iter().filter(|(_, runner)| runner.allows(StepPermission::BuildCache));
        let caches: Vec<AbsolutePath> = cached.map(|(name, _)| self.runner_cache(name)).collect();
        state.into_iter().chain(caches).chain(self.workload.read_write_paths.clone())
    }
}

impl super::Route {
    pub(super) fn uses_port(&self, port: u16) -> bool {
        port == self.stable_endpoint.address().port()
            || (self.private_port_start..=self.private_port_end).contains(&port)
    }

    /// Whether this route's virtual host cannot be served beside `other`.
    fn public_url_conflicts(&self, other: &Self) -> bool {
        let Some((tls, host, port)) = self.public_url.as_ref().map(|url| url.parts()) else { return false };
        other.uses_port(port)
            || other.public_url.as_ref().map(|url| url.parts()).is_some_and(|(other_tls, other_host, other_port)| {
                port == other_port && (tls != other_tls || host.eq_ignore_ascii_case(other_host))
            })
    }
}

fn check_runner(name: &str, runner: &Runner, findings: &mut Findings) {
    let field = |field| ["runners", name, field];
    let is_sandbox = runner.driver == RunnerDriver::Sandbox;
    findings.add_if(is_sandbox && runner.image.is_some(), &field("image"), "requires the driver `docker` or `podman`");
    findings.add_if(!is_sandbox && runner.image.is_none(), &field("image"), "is missing, but this driver requires it");
    findings.add_if(
        is_sandbox && runner.root.is_empty(),
        &field("root"),
        "name the directories that hold the programs",
    );
    let profile = runner.network_profile.as_ref();
    let invalid = is_sandbox && profile.is_some_and(|profile| profile.as_str() != "host");
    findings.add_if(invalid, &field("network_profile"), "must be `host` or absent for the driver `sandbox`");
    findings.add_if(runner.allowed_programs.is_empty(), &field("allowed_programs"), "name at least one program");
    // Affordances are the permissions of build steps.
    findings.unique(&runner.affordances, |_| field("affordances").map(str::to_owned).to_vec());
    let allows_cache = runner.allows(StepPermission::BuildCache);
    findings.add_if(
        runner.cache_root.is_some() && !allows_cache,
        &field("cache_root"),
        "requires the affordance `build-cache`",
    );
    let allows_secrets = runner.allows(StepPermission::SecretRead);
    findings.add_if(
        !runner.secret_files.is_empty() && !allows_secrets,
        &field("secret_files"),
        "requires the affordance `secret-read`",
    );
    check_environment(&["runners", name], &runner.environment, &runner.secret_files, findings);
}

fn check_environment<T>(
    table: &[&str],
    environment: &BTreeMap<EnvironmentName, T>,
    secrets: &BTreeMap<EnvironmentName, AbsolutePath>,
    findings: &mut Findings,
) {
    let mut add = |field: &str, name: &EnvironmentName, message: &str| {
        findings.add(&[table, &[field, name.as_str()]].concat(), message);
    };
    for name in environment.keys() {
        if secrets.contains_key(name) {
            add("environment", name, "is in `secret_files` too");
        }
        if name.as_str().starts_with(RESERVED_PREFIX) || name.as_str() == SERVICE_KEY_ENV {
            add("environment", name, "is reserved for Idunn: remove it");
        }
        if SECRET_SUFFIXES.iter().any(|suffix| name.as_str().to_ascii_uppercase().ends_with(suffix)) {
            let fix = match table {
                ["workload"] => format!(
                    "remove it, and run `idunn env set TARGET {name}`. A `[service]` instead reads a file that \
                     `secret_files` lists"
                ),
                _ => {
                    "list a file with the value in `secret_files`. The variable then holds that file's path".to_owned()
                }
            };
            add("environment", name, &format!("looks like a secret: {fix}"));
        }
    }
    for name in secrets.keys().filter(|name| name.as_str().starts_with(RESERVED_PREFIX)) {
        add("secret_files", name, "is reserved for Idunn: remove it");
    }
}

fn parent(path: &AbsolutePath) -> Option<&std::path::Path> {
    path.as_path().parent()
}

/// Whether one path is the other, or inside it.
fn is_nested(one: &AbsolutePath, other: &AbsolutePath) -> bool {
    one.as_path().starts_with(other.as_path()) || other.as_path().starts_with(one.as_path())
}

/// Checks that the bindings of a host share no target, route, address, port or authority file.
///
/// # Errors
/// Reports each conflict against the later of the two bindings.
pub(crate) fn check_together(bindings: &[&Document<Binding>]) -> Result<(), Problems> {
    let mut problems = Vec::new();
    for (index, binding) in bindings.iter().enumerate() {
        let mut findings = Findings::default();
        for other in &bindings[..index] {
            check_conflicts(binding, other, &mut findings);
        }
        problems.extend(findings.in_file(binding.name(), binding.text()));
    }
    if problems.is_empty() { Ok(()) } else { Err(Problems(problems)) }
}

/// Reports each resource that `binding` shares with `other`. Every message ends with "that of the target `OTHER`".
fn check_conflicts(binding: &Document<Binding>, other: &Document<Binding>, findings: &mut Findings) {
    let other_target = format!("that of the target `{}`", other.target);
    let mut report_if = |invalid: bool, field: &[&str], description: &str| {
        if invalid {
            findings.add(field, format!("{description} {other_target}"));
        }
    };
    report_if(binding.target == other.target, &["target"], "there are two bindings for one target: the name equals");
    if binding.workload.driver != WorkloadDriver::StaticRelease
        && other.workload.driver != WorkloadDriver::StaticRelease
    {
        report_if(binding.runtime_id() == other.runtime_id(), &["runtime_identity", "runtime_id"], "equals");
        report_if(is_nested(&binding.state_root(), &other.state_root()), &["workload", "state_root"], "overlaps");
    }
    report_if(is_nested(&binding.release_root(), &other.release_root()), &["workload", "release_root"], "overlaps");
    for (field, path) in binding.authority_files() {
        report_if(other.authority_files().iter().any(|(_, other_path)| *other_path == path), field, "equals");
        report_if(
            other.writable_paths().any(|writable| is_nested(&writable, &path)),
            field,
            "is in a writable directory, namely",
        );
    }
    for (_, path) in other.authority_files() {
        report_if(
            binding.writable_paths().any(|writable| is_nested(&writable, &path)),
            &["workload"],
            "allows writing an authority file, namely",
        );
    }
    let (Some(route), Some(other_route)) = (&binding.route, &other.route) else { return };
    report_if(binding.route_id() == other.route_id(), &["route", "route_id"], "equals");
    let (listen_address, other_listen_address) =
        (route.stable_endpoint.address(), other_route.stable_endpoint.address());
    let same_address = listen_address.ip() == other_listen_address.ip()
        || listen_address.ip().is_unspecified()
        || other_listen_address.ip().is_unspecified();
    let same_protocol = route.stable_endpoint.is_udp() == other_route.stable_endpoint.is_udp();
    let same_endpoint = same_address && same_protocol && listen_address.port() == other_listen_address.port();
    report_if(same_endpoint, &["route", "stable_endpoint"], "equals");
    let conflict = route.public_url_conflicts(other_route) || other_route.public_url_conflicts(route);
    report_if(conflict, &["route", "public_url"], "its host name, port or scheme conflicts with");
    let conflict = binding.alias_conflicts(other) || other.alias_conflicts(binding);
    report_if(conflict, &["route"], "a name in `aliases` or `redirect_from` conflicts with");
    let conflict = binding.redirect_conflicts(other) || other.redirect_conflicts(binding);
    report_if(conflict, &["route"], "the port of a redirect from HTTP conflicts with");
    let ports = route.private_port_start..=route.private_port_end;
    let other_ports = other_route.private_port_start..=other_route.private_port_end;
    let ranges_overlap = !binding.is_site() && ports.start() <= other_ports.end() && other_ports.start() <= ports.end();
    report_if(ranges_overlap, &["route", "private_port_start"], "the private ports overlap");
    let stable_in_private_range =
        ports.contains(&other_listen_address.port()) || other_ports.contains(&listen_address.port());
    report_if(
        stable_in_private_range,
        &["route", "stable_endpoint"],
        "a stable port is in a private port range, either this target's or",
    );
}
