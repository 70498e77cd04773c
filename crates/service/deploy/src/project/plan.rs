//! Validates a project, orders its services, and derives their settings. It performs no I/O.

use super::{File, MAX_FILE_BYTES, MAX_FILES, MAX_MOUNTS, MAX_SERVICES, Mount, Project, Service, can_add_capability};
use crate::image_defaults::is_database_port;
use crate::objects::{JOINING_CPU_MILLIS, JOINING_MEMORY_MIB};
use crate::settings::{MAX_VARIABLES, is_mount_path, require};
use crate::{Error, HealthCheck, Settings, Volume, check_name, command, urls};
use apimachinery::validation::dns1123_label;
use node_api::apps::MAX_NAMES;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

const MAX_ALIAS_BYTES: usize = 200;
const MAX_GIVEN_NAME_BYTES: usize = 32 << 10;
const MAX_LIST_ITEMS: usize = 64;
const MAX_IMAGE_BYTES: usize = 32 << 10;

/// A valid project.
#[derive(Clone)]
pub struct Plan {
    pub(super) name: String,
    /// The name of the [`front_service`].
    pub(super) front: Option<String>,
    /// Each service follows its dependencies.
    pub(super) services: Vec<Settings>,
    /// The direct and indirect dependencies of each service.
    dependencies: BTreeMap<String, BTreeSet<String>>,
}

impl Plan {
    /// Makes the checks that need no cluster. No error contains the value of a variable.
    pub fn new(project: &Project) -> Result<Self, Error> {
        check_name(&project.name).map_err(|error| Error::Invalid(format!("project: {error}")))?;
        require((1..=MAX_SERVICES).contains(&project.services.len()), || {
            format!("a project must have 1 to {MAX_SERVICES} services")
        })?;
        let front = front_service(&project.services).map(|index| project.services[index].name.clone());
        let mut plan = Self { name: project.name.clone(), front, services: Vec::new(), dependencies: BTreeMap::new() };
        for service in &project.services {
            check_name(&service.name)?;
            validate(project, service).map_err(|error| in_service(&service.name, error))?;
        }
        let mut remaining: Vec<&Service> = project.services.iter().collect();
        while !remaining.is_empty() {
            let can_start =
                |service: &&Service| service.depends_on.iter().all(|name| plan.dependencies.contains_key(name));
            let Some(index) = remaining.iter().position(can_start) else {
                let names: Vec<&str> = remaining.iter().map(|service| service.name.as_str()).collect();
                return Err(Error::Invalid(format!(
                    "the dependencies of {} have a cycle; remove one",
                    names.join(", ")
                )));
            };
            let service = remaining.remove(index);
            plan.add(project, service).map_err(|error| in_service(&service.name, error))?;
        }
        Ok(plan)
    }

    /// Checks that all images are known, which only a dry run does not need.
    pub fn check_images(&self) -> Result<(), Error> {
        for settings in &self.services {
            require(settings.image_defaults.is_some(), || {
                format!("the service {} needs its image's reference and declarations", settings.name)
            })?;
        }
        Ok(())
    }

    /// The settings of the services.
    pub fn services(&self) -> &[Settings] {
        &self.services
    }

    pub(super) fn depends_on(&self, service: &str, other: &str) -> bool {
        self.dependencies.get(service).is_some_and(|dependencies| dependencies.contains(other))
    }

    /// Whether `service` gets a release if `changed` does. A one-time service runs again after one of its dependencies, and
    /// before a service that names it.
    pub(super) fn is_released_with(&self, service: &str, changed: &str) -> bool {
        let is_named = self.find(changed).is_some_and(|changed| changed.depends_on.contains(service));
        service == changed || (self.runs_once(service) && (is_named || self.depends_on(service, changed)))
    }

    pub(super) fn find(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|settings| settings.name == name)?.service.as_deref()
    }

    fn runs_once(&self, name: &str) -> bool {
        self.find(name).is_some_and(|service| service.runs_once)
    }

    /// Whether the Pods of an earlier service mount one of the volumes of `service`.
    fn shares_volume(&self, service: &Service) -> bool {
        let running = self.services.iter().filter(|other| !self.runs_once(&other.name));
        let names: BTreeSet<&String> =
            running.flat_map(|other| &other.volumes).filter_map(|volume| volume.shared_name.as_ref()).collect();
        service
            .mounts
            .values()
            .any(|mount| matches!(mount, Mount::Volume { name: Some(name), .. } if names.contains(name)))
    }

    fn add(&mut self, project: &Project, service: &Service) -> Result<(), Error> {
        let mut dependencies = service.depends_on.clone();
        // A one-time service has no Pods to wait for, so its own dependencies take its place.
        let mut awaited = BTreeSet::new();
        for other in self.services.iter().filter(|other| service.depends_on.contains(&other.name)) {
            dependencies.extend(self.dependencies.get(&other.name).into_iter().flatten().cloned());
            if self.runs_once(&other.name) {
                awaited.extend(other.depends_on.iter().flatten().cloned());
            } else {
                awaited.insert(other.name.clone());
            }
        }
        let mut adapted = service.clone();
        if self.shares_volume(service) {
            adapted.reservations.memory_mib.get_or_insert(JOINING_MEMORY_MIB);
            adapted.reservations.cpu_millis.get_or_insert(JOINING_CPU_MILLIS);
        }
        let mut settings = settings_of(project, adapted);
        settings.depends_on = Some(awaited.into_iter().collect());
        settings.normalize_domains();
        settings.validate()?;
        self.services.push(settings);
        self.dependencies.insert(service.name.clone(), dependencies);
        Ok(())
    }
}

impl Mount {
    /// The files of the mount at `path`, with their paths in its volume.
    pub(crate) fn files<'a>(&'a self, path: &'a str) -> Vec<(&'a str, &'a File)> {
        match self {
            Self::File(file) => vec![(path.rsplit('/').next().unwrap_or_default(), file)],
            Self::Directory(files) => files.iter().map(|(name, file)| (name.as_str(), file)).collect(),
            _ => Vec::new(),
        }
    }
}

/// Returns the position of the only service with a URL on which no other such service depends.
pub fn front_service(services: &[Service]) -> Option<usize> {
    let is_behind = |name: &String| services.iter().any(|other| other.has_url && other.depends_on.contains(name));
    let fronts: Vec<usize> =
        (0..services.len()).filter(|index| services[*index].has_url && !is_behind(&services[*index].name)).collect();
    if let [index] = fronts[..] { Some(index) } else { None }
}

pub(super) fn in_service(name: &str, error: Error) -> Error {
    match error {
        Error::Invalid(message) => Error::Invalid(format!("service {name}: {message}")),
        Error::WithCliHint { error, cli_hint } => in_service(name, *error).with_cli_hint(cli_hint),
        error => error,
    }
}

fn settings_of(project: &Project, mut service: Service) -> Settings {
    add_image_volumes(&mut service);
    service.variables.retain(|name, _| !service.url_variables.contains_key(name));
    service.domains = service.domains.iter().map(|domain| crate::domains::normalize(domain)).collect();
    let mut volumes = Vec::new();
    for (path, mount) in &service.mounts {
        if let Mount::Volume { name, size_mib, .. } = mount {
            volumes.push(Volume { shared_name: name.clone(), ..Volume::new(path, *size_mib) });
        }
    }
    let image = &service.image;
    let known_image = [&image.reference, &image.name].into_iter().find(|image| !image.is_empty());
    let (port, health_check) = readiness(project, &service);
    Settings {
        name: service.name.clone(),
        image: known_image.cloned().unwrap_or_else(|| format!("localhost/{}-{}:not-built", project.name, service.name)),
        image_defaults: if image.reference.is_empty() { None } else { image.defaults.clone() },
        architecture: service.architecture,
        command: Some(service.entrypoint.clone()),
        secrets: service.variables.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect(),
        url_variables: service.url_variables.clone(),
        volumes,
        replicas: service.replicas,
        has_url: Some(service.has_url),
        port: port.map(u32::from),
        health_path: service.health_path.clone(),
        health_check: Some(health_check),
        domains: service.added_domains.clone(),
        unset: service.removed_domains.iter().cloned().collect(),
        short_name: service.short_name.clone(),
        release_command: Some(service.release_command.clone()),
        timeout_seconds: project.timeout_seconds,
        author: project.author.clone(),
        project: Some(project.name.clone()),
        service: Some(Arc::new(service)),
        ..Settings::default()
    }
}

/// Docker keeps an anonymous volume for each `VOLUME`, whose data a sleep would otherwise erase.
fn add_image_volumes(service: &mut Service) {
    for path in service.image.defaults.iter().flat_map(|image| &image.volumes).take(MAX_MOUNTS) {
        let segments: Vec<&str> = path.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
        let path = format!("/{}", segments.join("/"));
        let is_covered = service.mounts.iter().any(|(parent, mount)| {
            matches!(mount, Mount::Volume { .. } | Mount::Directory(_)) && path.starts_with(&format!("{parent}/"))
        });
        if !is_covered {
            let volume = Mount::Volume { name: None, sub_path: None, size_mib: None, read_only: false };
            service.mounts.entry(path).or_insert(volume);
        }
    }
}

/// Returns the port and the health check of a service. Those of its image describe only the image's own program.
fn readiness(project: &Project, service: &Service) -> (Option<u16>, HealthCheck) {
    let is_disabled = service.health_check.as_ref().is_some_and(|check| check.command.is_empty());
    if service.runs_once || is_disabled {
        return (service.port, HealthCheck::default());
    }
    let image = service.image.defaults.clone().unwrap_or_default();
    let command: Vec<&str> = service.entrypoint.iter().chain(&service.arguments).map(String::as_str).collect();
    // If another service runs the same command in this image, a variable may make one of them a worker.
    let has_twin = project.services.iter().any(|other| {
        let has_same_command = other.entrypoint == service.entrypoint && other.arguments == service.arguments;
        other.name != service.name && other.image.reference == service.image.reference && has_same_command
    });
    let image_port = image.port_of(&command).filter(|port| !has_twin || is_database_port(*port));
    let port = service.port.or(image_port);
    let runs_own_program = command.is_empty() && (!has_twin || port.is_some());
    let image_check = if runs_own_program { image.health_check } else { None };
    (port, service.health_check.clone().or(image_check).unwrap_or_default())
}

fn validate(project: &Project, service: &Service) -> Result<(), Error> {
    let find = |name: &str| project.services.iter().find(|other| other.name == name);
    let is_unique = project.services.iter().filter(|other| other.name == service.name).count() == 1;
    require(is_unique, || "another service has this name".to_owned())?;
    for name in &service.depends_on {
        require(find(name).is_some(), || format!("it depends on {name:.64}, which is no service of the project"))?;
    }
    for (variable, source) in &service.url_variables {
        let (app, _) = urls::split_source(source);
        require(find(app).is_some_and(|other| other.has_url), || {
            format!("the variable {variable:.64} needs the URL of {app:.64}; name a service that has one")
        })?;
    }
    require(service.has_url || service.domains.is_empty(), || {
        "it has no URL; give it one, or omit its domains".to_owned()
    })?;
    crate::settings::check_domains(
        &service.domains.iter().map(|domain| crate::domains::normalize(domain)).collect::<Vec<_>>(),
    )?;
    require(!service.has_url || service.port.is_some(), || "its URL needs a port".to_owned())?;
    require(!service.runs_once || (!service.has_url && service.release_command.is_empty()), || {
        "a one-time service can have neither a URL nor a release command".to_owned()
    })?;
    let is_alias = |alias: &String| {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
        let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
        alias.len() <= MAX_ALIAS_BYTES && alias.split('.').all(is_label)
    };
    require(service.aliases.len() <= MAX_NAMES && service.aliases.iter().all(is_alias), || {
        format!("it can have at most {MAX_NAMES} aliases, of lowercase letters, digits, `-`, `_` and `.`")
    })?;
    require(service.hostname.iter().all(|name| dns1123_label(name).is_empty()), || {
        "its host name must have 1 to 63 lowercase letters, digits or hyphens".to_owned()
    })?;
    require(service.extra_hosts.values().all(|address| address.parse::<IpAddr>().is_ok()), || {
        "each of its extra hosts needs an IP address".to_owned()
    })?;
    for capability in &service.added_capabilities {
        require(can_add_capability(capability), || {
            format!("it cannot add the capability {capability:.64}; run it with a Kubernetes manifest")
        })?;
    }
    require(serde_json::json!(service.image).to_string().len() <= MAX_IMAGE_BYTES, || {
        format!("the name and the declarations of its image must have at most {} KiB", MAX_IMAGE_BYTES >> 10)
    })?;
    let lists = [
        service.extra_hosts.len(),
        service.groups.len(),
        service.added_capabilities.len(),
        service.dropped_capabilities.len(),
    ];
    require(lists.iter().all(|length| *length <= MAX_LIST_ITEMS) && service.variables.len() <= MAX_VARIABLES, || {
        format!(
            "it can have at most {MAX_VARIABLES} variables, and {MAX_LIST_ITEMS} extra hosts, groups or capabilities"
        )
    })?;
    require(service.variables.keys().all(|name| !name.starts_with('.')), || {
        "the name of a variable cannot start with a dot".to_owned()
    })?;
    require(service.given_variables.iter().map(String::len).sum::<usize>() <= MAX_GIVEN_NAME_BYTES, || {
        format!("the names of the variables that it refers to must have at most {} KiB", MAX_GIVEN_NAME_BYTES >> 10)
    })?;
    command::check_words(&service.entrypoint)?;
    command::check_words(&service.arguments)?;
    validate_mounts(service)
}

fn validate_mounts(service: &Service) -> Result<(), Error> {
    require(service.mounts.len() <= MAX_MOUNTS, || format!("it can have at most {MAX_MOUNTS} mounts"))?;
    let mut file_count = 0;
    let mut bytes = 0;
    for (path, mount) in &service.mounts {
        require(is_mount_path(path), || format!("the mount {path:.256} must be a path below /, without `.` or `..`"))?;
        let files = mount.files(path);
        // A Secret volume without items would have all values of the app.
        require(!files.is_empty() || !matches!(mount, Mount::Directory(_)), || {
            format!("the directory {path} has no files")
        })?;
        for (name, file) in files {
            require(is_mount_path(&format!("/{name}")) && !name.starts_with(".."), || {
                format!("the mount {path} has the invalid file name {name:.256}; rename the file")
            })?;
            let content = data_encoding::BASE64.decode(file.content.as_bytes());
            bytes += content.map_err(|_| Error::Invalid(format!("the file {name} in {path} is not base64")))?.len();
            file_count += 1;
        }
    }
    require(file_count <= MAX_FILES && bytes <= MAX_FILE_BYTES, || {
        format!(
            "it can mount at most {MAX_FILES} files of {} KiB together; copy them into its image",
            MAX_FILE_BYTES >> 10
        )
    })
}
