//! Translates a normalized Compose file into a project. The result depends only on the [`Input`].

use super::binds::Binds;
use super::files::Files;
use super::model::{self, Document, strings};
use super::{Findings, Translation, builds, keys, mounts, ports, references};
use crate::arguments::units;
use anyhow::{Context, Result, anyhow};
use apimachinery::validation::dns1123_label;
use deploy::HealthCheck;
use deploy::project::{MAX_SERVICES, Project, Resources, Service, can_add_capability};
use node_api::Architecture;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

/// The input of a translation.
pub(super) struct Input<'a> {
    pub(super) document: &'a Document,
    /// The document without interpolation, or null if that is unknown.
    pub(super) written: Value,
    /// The document with the `env_file` of each service, or null if it has none.
    pub(super) with_env_files: Value,
    /// The names of the variables that the file refers to.
    pub(super) referenced: BTreeSet<String>,
    /// The project's directory, as an absolute path.
    pub(super) directory: &'a Path,
    pub(super) files: &'a dyn Files,
    /// The values of those variables, and of the ones from which secrets and configs take their content.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) architecture: Option<Architecture>,
}

impl Input<'_> {
    /// The services that get an app.
    pub(super) fn services(&self) -> impl Iterator<Item = (&String, &model::Service)> {
        self.document.services.iter().filter(|(_, service)| service.replicas() != Some(0))
    }

    /// Returns the content of a secret or a config that has no file.
    pub(super) fn text_of(&self, definition: &model::FileDefinition) -> Result<String> {
        match &definition.environment {
            Some(name) => {
                self.variables.get(name).cloned().with_context(|| format!("the variable {name} is not set; set it"))
            }
            None => definition.content.clone().context("it is external or empty; give it a `file` or an `environment`"),
        }
    }

    fn app_of(&self, service: &str) -> Option<String> {
        let (name, _) = self.services().find(|(name, _)| *name == service)?;
        app_name(name)
    }
}

/// Converts the name of a project, a service or a directory to a valid name for an app.
pub(crate) fn app_name(name: &str) -> Option<String> {
    let name = name.replace([':', '@'], "-");
    let start = &name[name.find(|c: char| c.is_ascii_alphanumeric())?..];
    deploy::default_name(start).or_else(|| deploy::default_name(&format!("app-{start}")))
}

pub(super) fn translate(input: &Input, mut findings: Findings) -> Result<Translation> {
    let name = app_name(&input.document.name).context("the project has no usable name; set `name` in its file")?;
    let mut project = Project { name, ..Project::default() };
    let mut origins = BTreeMap::new();
    check_project(input, &mut findings);
    let binds = Binds::new(input);
    for (name, source) in input.services() {
        findings.service = Some(name.clone());
        let mut service = translate_service(input, name, source, &mut findings);
        if service.name.is_empty() {
            findings.refuse("its name has no letter or digit; rename it");
        } else if project.services.iter().any(|other| other.name == service.name) {
            findings.refuse(format!("another service also becomes the app {}; rename one of them", service.name));
        }
        let origin = builds::translate(input, source, &mut service.image, &mut findings);
        if let Some(Some(origin)) = findings.accept(origin) {
            origins.insert(service.name.clone(), origin);
        }
        ports::translate(source, &mut service, &mut findings);
        service.mounts = mounts::translate(input, &binds, source, &mut findings);
        project.services.push(service);
    }
    findings.ensure_no_refusals()?;
    let written_names = input.written["services"].as_object().into_iter().flat_map(|services| services.keys());
    let inactive = written_names.filter(|name| !input.document.services.contains_key(*name));
    let inactive = inactive.filter_map(|name| app_name(name)).collect();
    Ok(Translation { project, warnings: findings.warnings, origins, inactive })
}

fn check_project(input: &Input, findings: &mut Findings) {
    keys::check_extension(&input.document.extension, "x-socialweb belongs to a service or a volume", findings);
    let count = input.services().count();
    if !(1..=MAX_SERVICES).contains(&count) {
        findings.refuse(format!(
            "it has {count} active services, but needs 1 to {MAX_SERVICES}; select them with COMPOSE_PROFILES"
        ));
    }
    let networks = &input.document.networks;
    if networks.len() > 1 || networks.values().any(|network| network["internal"] == true) {
        findings.warn("all services share one network; to isolate a service, apply a NetworkPolicy");
    }
    for (name, _) in networks.iter().filter(|(_, network)| network["external"] == true) {
        findings.warn(format!("the external network {name} is ignored; add its containers to the project"));
    }
}

/// Translates everything but the image, the ports and the mounts.
fn translate_service(input: &Input, name: &str, source: &model::Service, findings: &mut Findings) -> Service {
    keys::check_service(source, findings);
    let model::Resources { limits, reservations } = &source.deploy.resources;
    let limits =
        resources(limits.memory.as_ref().or(source.mem_limit.as_ref()), limits.cpus.as_ref().or(source.cpus.as_ref()));
    let reservations =
        resources(reservations.memory.as_ref().or(source.mem_reservation.as_ref()), reservations.cpus.as_ref());
    let mut service = Service {
        name: app_name(name).unwrap_or_default(),
        architecture: input.architecture,
        working_directory: source.working_dir.clone(),
        user: source.user.clone(),
        variables: source.environment.clone(),
        health_path: source.extension.health_path.clone(),
        health_check: source.healthcheck.as_ref().and_then(|check| health_check(check, findings)),
        domains: strings(&source.extension.domains),
        short_name: source.extension.short_name.clone(),
        depends_on: source.depends_on.keys().filter_map(|dependency| input.app_of(dependency)).collect(),
        runs_once: runs_once(input, name, source, findings),
        replicas: source.replicas(),
        limits: findings.accept(limits).unwrap_or_default(),
        reservations: findings.accept(reservations).unwrap_or_default(),
        stop_signal: source.stop_signal.as_deref().map(signal_name),
        stop_grace_seconds: seconds("stop_grace_period", source.stop_grace_period.as_ref(), findings),
        read_only: source.read_only,
        stdin: source.stdin_open,
        tty: source.tty,
        ..Service::default()
    };
    set_commands(source, &mut service, findings);
    let written = &input.written["services"][name];
    set_privileges(source, &mut service, findings);
    set_network(source, &mut service, findings);
    references::record(input, written, &mut service);
    references::record_env_files(input, name, &mut service);
    references::check_visible_fields(input, written, &service, findings);
    service.aliases = aliases(input, name, source);
    service.aliases.remove(&service.name);
    for (variable, address) in &source.extension.url_variables {
        let (target, suffix) = address.split_at(address.find(['/', ':']).unwrap_or(address.len()));
        match input.app_of(target) {
            Some(app) if suffix == ":host" || !suffix.starts_with(':') => {
                service.variables.remove(variable);
                service.url_variables.insert(variable.clone(), format!("{app}{suffix}"));
            }
            _ => findings.refuse(format!(
                "x-socialweb.url_variables.{variable} must be SERVICE, SERVICE/PATH or SERVICE:host, with an active service"
            )),
        }
    }
    service
}

fn runs_once(input: &Input, name: &str, source: &model::Service, findings: &mut Findings) -> bool {
    let mut dependencies = input.services().filter_map(|(_, other)| other.depends_on.get(name));
    let is_awaited = dependencies.any(|dependency| dependency.condition == "service_completed_successfully");
    match source.extension.once.as_deref() {
        Some("true") => return true,
        Some("false") if is_awaited => {
            findings.refuse("another service waits for it to complete; remove x-socialweb.once")
        }
        None if source.restart == "no" && !is_awaited => {
            findings.warn("it restarts despite `restart: no`; if it is meant to exit, set x-socialweb.once to true");
        }
        None | Some("false") => {}
        Some(_) => findings.refuse("x-socialweb.once must be true or false"),
    }
    is_awaited
}

fn set_commands(source: &model::Service, service: &mut Service, findings: &mut Findings) {
    service.entrypoint = source.entrypoint.clone().unwrap_or_default();
    service.arguments = source.command.clone().unwrap_or_default();
    if source.entrypoint.is_some() && service.entrypoint.iter().all(String::is_empty) {
        service.entrypoint = std::mem::take(&mut service.arguments);
        if service.entrypoint.is_empty() {
            findings.refuse("`entrypoint` is empty; name the program in `command`");
        }
    }
    match &source.extension.release_command {
        Value::Null => {}
        Value::String(script) if script.is_empty() => {}
        Value::String(script) => service.release_command = vec!["/bin/sh".to_owned(), "-c".to_owned(), script.clone()],
        list @ Value::Array(words) if words.iter().all(Value::is_string) => service.release_command = strings(list),
        _ => findings.refuse("x-socialweb.release_command must be a string or a list of strings; add quotes"),
    }
}

fn set_privileges(source: &model::Service, service: &mut Service, findings: &mut Findings) {
    let capability = |name: &String| name.to_uppercase().trim_start_matches("CAP_").to_owned();
    service.added_capabilities = source.cap_add.iter().map(capability).collect();
    service.dropped_capabilities = source.cap_drop.iter().map(capability).collect();
    for name in service.added_capabilities.iter().filter(|name| !can_add_capability(name)) {
        findings.refuse(format!("the capability {name} is not allowed; remove it from `cap_add`"));
    }
    for group in &source.group_add {
        match group.parse() {
            Ok(id) => service.groups.push(id),
            Err(_) => findings.refuse(format!("`group_add` names the group {group}; write its number")),
        }
    }
    for option in &source.security_opt {
        match option.split_once([':', '=']).unwrap_or((option, "true")) {
            ("no-new-privileges", value) => service.no_new_privileges = value != "false",
            (name, _) => findings.warn(format!("`security_opt` {name} is ignored; remove it if the defaults suffice")),
        }
    }
}

fn set_network(source: &model::Service, service: &mut Service, findings: &mut Findings) {
    if let Some(hostname) = &source.hostname {
        let label = hostname.split('.').next().unwrap_or_default().to_lowercase().replace('_', "-");
        if !dns1123_label(&label).is_empty() {
            findings.refuse("`hostname` is invalid; use at most 63 letters, digits and hyphens");
        } else if label != *hostname {
            findings.warn(format!("`hostname` becomes {label}; write it as one DNS label in lowercase"));
        }
        service.hostname = Some(label);
    }
    for entry in strings(&source.extra_hosts) {
        let (host, address) = entry.split_once(['=', ':']).unwrap_or((&entry, ""));
        if address.parse::<IpAddr>().is_ok() {
            service.extra_hosts.entry(host.to_lowercase()).or_insert_with(|| address.to_owned());
        } else {
            findings.warn(format!("{host} in `extra_hosts` is ignored; give it an IP address that nodes can reach"));
        }
    }
    for key in ["ipv4_address", "ipv6_address", "link_local_ips"] {
        if source.networks.values().any(|network| !network[key].is_null()) {
            findings.refuse(format!("`{key}` is not supported; remove it, and reach the service by its name"));
        }
    }
}

/// Returns the names that Docker resolves to a service.
fn aliases(input: &Input, name: &str, source: &model::Service) -> BTreeSet<String> {
    let mut names = vec![name.to_owned()];
    names.extend(source.container_name.clone());
    names.extend(source.networks.values().flat_map(|network| strings(&network["aliases"])));
    for link in input.services().flat_map(|(_, other)| &other.links) {
        names.extend(link.strip_prefix(&format!("{name}:")).map(str::to_owned));
    }
    if let Some(hostname) = &source.hostname {
        let is_unique = input.services().filter(|(_, other)| other.hostname == source.hostname).count() == 1;
        if is_unique && hostname != "localhost" && input.app_of(hostname).is_none() {
            names.push(hostname.clone());
        }
    }
    names.iter().map(|name| name.to_lowercase()).collect()
}

fn health_check(source: &model::HealthCheck, findings: &mut Findings) -> Option<HealthCheck> {
    if source.disable {
        return Some(HealthCheck::default());
    }
    if source.test.is_empty() {
        findings.warn("`healthcheck` has no `test`, so the image's own timing applies; add the test");
        return None;
    }
    // In Docker, 0 selects the default.
    let is_set = |number: &u32| *number > 0;
    let mut check = HealthCheck::of_test(&source.test);
    check.interval_seconds = seconds("healthcheck.interval", source.interval.as_ref(), findings).filter(is_set);
    check.timeout_seconds = seconds("healthcheck.timeout", source.timeout.as_ref(), findings).filter(is_set);
    check.retries = source.retries.filter(is_set);
    Some(check)
}

fn signal_name(signal: &str) -> String {
    let signal = signal.to_uppercase();
    if signal.starts_with("SIG") || signal.parse::<u8>().is_ok() { signal } else { format!("SIG{signal}") }
}

fn seconds(key: &str, duration: Option<&String>, findings: &mut Findings) -> Option<u32> {
    findings.accept(units::seconds(duration?).map_err(|error| anyhow!("`{key}` is invalid: {error}")))
}

fn resources(memory: Option<&String>, cpus: Option<&String>) -> Result<Resources> {
    let cpus: f64 = cpus.map_or(Ok(0.0), |text| text.parse()).context("`cpus` must be a number")?;
    let cpu_millis = if cpus > 0.0 { Some((cpus * 1000.0).round().max(1.0) as u32) } else { None };
    Ok(Resources { memory_mib: mebibytes(memory.map(String::as_str))?, cpu_millis })
}

/// Parses a size in Docker's notation, where units are binary, a plain number is in bytes, and 0 is unlimited.
pub(super) fn mebibytes(size: Option<&str>) -> Result<Option<u32>> {
    let size = match size {
        None | Some("0" | "-1") => return Ok(None),
        Some(size) => size.to_lowercase(),
    };
    let mib = match size.parse::<u64>() {
        Ok(bytes) => u32::try_from(bytes.div_ceil(1 << 20)).ok(),
        Err(_) => units::mebibytes(&format!("{}i", size.trim_end_matches(['i', 'b']))).ok(),
    };
    mib.map(Some).with_context(|| format!("the size {size} is invalid; write one such as 512m or 2g"))
}
