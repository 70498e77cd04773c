//! Derives the settings for running a built release on this host: its rollout policy, the identity that its process
//! must report, and its command line and sandbox.
//!
//! The inputs are the release's recipe (from the repository) and binding (the operator's configuration), which together
//! form its plan. Each process listens on one port of the binding's private port range. An instance is one start of
//! that process, and a target is the service or site.

pub(crate) mod cultlib;
#[cfg(test)]
mod tests;

use crate::build::BuiltRelease;
use crate::config::binding::{Binding, Strategy, Workload, WorkloadDriver};
use crate::config::document::text::EnvironmentName;
use crate::config::plan::Plan;
use crate::config::recipe::{self, Argument, DependencyStartup, STATE_ROOT};
use crate::workload::{Launch, Limits, Network, Secret};
use idunn_promotion::{Backend, Deadlines, ReleaseSpec, Rollout, RolloutPolicy, TargetType};
use idunn_runtime::{
    Capability, Dependency, DependencyKind, Digest, IDENTITY_BUNDLE_ENV, INSTANCE_KEY_ENV, IdentityId, Name,
    PROBE_SOCKET_ENV, ProcessSpec, Route, Startup, Transport, WRITE_LEASE_ENV, new_seed,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The limit on processes and threads of one service, under every driver.
const MAX_TASKS: u32 = 4096;

/// Summarizes a release for the deployment state machine.
pub fn release_spec(built: &BuiltRelease) -> Result<ReleaseSpec, String> {
    Ok(ReleaseSpec { id: built.release, plan: built.plan.id(), policy: rollout_policy(&built.plan)? })
}

fn rollout_policy(plan: &Plan) -> Result<RolloutPolicy, String> {
    let binding = plan.binding();
    let is_static_site = binding.workload.driver == WorkloadDriver::StaticRelease;
    // The daemon sets the route of a site when it switches the link, so the state machine does not see that route.
    let service_route = binding.route.as_ref().filter(|_| !is_static_site);
    if service_route.is_some() && binding.workload.network == crate::config::binding::Network::None {
        return Err(format!(
            "{} has a route, which is unreachable with `workload.network` set to `none`",
            plan.target()
        ));
    }
    let fragment_name = binding.route_id().map(|id| format!("{id}.conf"));
    let config_path = binding.route.as_ref().and_then(|route| route.config_path.as_ref());
    if let Some((path, fragment_name)) = config_path.zip(fragment_name)
        && path.as_path().file_name().is_none_or(|name| *name != *fragment_name)
    {
        return Err(format!("the binding's `config_path` must end with {fragment_name}, to match the route's name"));
    }
    // A service without a route uses no ports, so the port range does not limit its number of processes.
    let port_count = service_route.map(|route| route.private_port_end - route.private_port_start + 1);
    let seconds = |seconds: u32| Duration::from_secs(seconds.into());
    let deadlines = &binding.deadlines;
    let worker_stop_time = plan.recipe().worker_stop_time();
    Ok(RolloutPolicy {
        target_type: if is_static_site { TargetType::Site } else { TargetType::Service },
        has_route: service_route.is_some(),
        needs_lease: plan.recipe().needs_write_lease(),
        strategy: match (binding.rollout.strategy, binding.rollout.overlap) {
            (Strategy::StopThenStart, _) => Rollout::StopFirst,
            (_, true) => Rollout::Overlap,
            // Start the new process, then stop the old one or revoke its write access before switching.
            _ => Rollout::Fenced,
        },
        port_count: port_count.and_then(|ports| u8::try_from(ports).ok()).unwrap_or(u8::MAX),
        retained_releases: u8::try_from(binding.rollout.retain_releases).unwrap_or(u8::MAX),
        deadlines: Deadlines {
            installing: seconds(deadlines.installing),
            starting: seconds(deadlines.starting),
            // For the new process to answer its first health probe.
            warming: seconds(deadlines.warming),
            lease_release: seconds(deadlines.letting_go) + worker_stop_time,
            // For revoking write access from all processes.
            fencing: seconds(deadlines.fencing()) + worker_stop_time,
            ready: seconds(deadlines.ready()),
            routing: seconds(deadlines.routing()),
            aborting: seconds(deadlines.aborting),
        },
        drain_timeout: seconds(binding.rollout.drain_seconds),
    })
}

/// Returns the private address for a port index.
pub(crate) fn address(binding: &Binding, port_index: u8) -> Option<SocketAddr> {
    let route = binding.route.as_ref()?;
    Some((Ipv4Addr::LOCALHOST, route.private_port_start + u16::from(port_index)).into())
}

/// Returns the probe socket of a service without a route. The path is in its private `/tmp`, so no other process can
/// bind it.
pub(crate) fn probe_socket(instance: &Digest) -> PathBuf {
    format!("/tmp/idunn-{}", &instance.hex()[..16]).into()
}

/// Returns the port index of a private address.
pub(crate) fn port_index(binding: &Binding, address: SocketAddr) -> Option<u8> {
    let route = binding.route.as_ref()?;
    address.port().checked_sub(route.private_port_start).and_then(|index| u8::try_from(index).ok())
}

/// Returns the route entry that forwards to `backend`, or `None` if the binding has no route.
pub(crate) fn route_entry(binding: &Binding, backend: Backend) -> Option<crate::route::RouteEntry> {
    Some(crate::route::RouteEntry {
        route: binding.route_id()?.clone(),
        listen_address: binding.route.as_ref()?.stable_endpoint.address().into(),
        instance: backend.instance,
        backend: address(binding, backend.port_index)?,
    })
}

/// Returns the spec of the release's process on a given private port. The process's health reports must match it, and
/// be signed by the key `signer`. The result is deterministic.
pub fn process_spec(built: &BuiltRelease, port_index: u8, signer: IdentityId) -> ProcessSpec {
    let (plan, binding, recipe) = (&built.plan, built.plan.binding(), built.plan.recipe());
    let service = recipe.service.as_ref();
    let transport = service.map_or(Transport::Private, |service| match service.transport {
        recipe::Transport::Http => Transport::Http,
        recipe::Transport::Tcp => Transport::Tcp,
        recipe::Transport::Rudp => Transport::Rudp,
        recipe::Transport::Udp => Transport::Udp,
        recipe::Transport::Private => Transport::Private,
    });
    let route = binding.route.as_ref().zip(binding.route_id()).zip(address(binding, port_index));
    ProcessSpec {
        target: plan.target().clone(),
        plan: plan.id(),
        // An ID for this combination of release and configuration.
        incarnation: Digest::of(format!("idunn.incarnation.v1\0{}\0{}", plan.id(), built.release)),
        release: built.release,
        source_repository: binding.repository.origin.to_string(),
        source_revision: built.commit.revision.to_string(),
        recipe: Digest::of(recipe.text()),
        // The service's name across hosts.
        runtime: binding.runtime_id().clone(),
        signer,
        // A label that the service must repeat in its health reports.
        health_contract: service.map_or_else(|| plan.target().clone(), |service| service.health.contract.clone()),
        artifact: executable(built).map_or(built.release, |(_, digest)| digest),
        // The version of the data format, and a digest of the recipe's list of data files.
        state_generation: recipe.state.as_ref().map(|state| state.schema_generation.clone()),
        state_contract: plan.state_contract(),
        needs_write_lease: recipe.needs_write_lease(),
        route: route.map(|((route, id), address)| Route {
            route: id.clone(),
            transport,
            // The address for clients, and the private address of this process.
            stable_endpoint: route.stable_endpoint.to_string(),
            candidate_endpoint: transport.endpoint(address),
        }),
        capabilities: capabilities(plan),
        dependencies: dependencies(plan),
    }
}

/// Returns the capabilities that a release provides.
pub(crate) fn capabilities(plan: &Plan) -> BTreeSet<Capability> {
    let provided = plan.recipe().provides.iter().map(|provided| Capability {
        capability: provided.capability.clone(),
        schema: provided.schema.clone(),
        compatibility: provided.compatibility.to_string(),
        capacity: provided.capacity,
    });
    provided.collect()
}

/// Returns the dependencies of a release.
pub(crate) fn dependencies(plan: &Plan) -> BTreeSet<Dependency> {
    plan.recipe().dependencies.iter().map(|declared| dependency(plan.binding(), declared)).collect()
}

fn dependency(binding: &Binding, declared: &recipe::Dependency) -> Dependency {
    let kind = match declared.kind {
        recipe::DependencyKind::Bootstrap => DependencyKind::Bootstrap,
        recipe::DependencyKind::Required => DependencyKind::Required,
        recipe::DependencyKind::Optional => DependencyKind::Optional,
        recipe::DependencyKind::SharedInfrastructure => DependencyKind::SharedInfrastructure,
        recipe::DependencyKind::Private => DependencyKind::Private,
        recipe::DependencyKind::ExternalOperatorBinding => DependencyKind::ExternalOperatorBinding,
    };
    // Only providers that Idunn does not run are recorded. The others may change during the instance's lifetime.
    let external = binding.external_capabilities.iter().find(|external| {
        kind == DependencyKind::ExternalOperatorBinding
            && (&external.capability, &external.schema, &external.compatibility)
                == (&declared.capability, &declared.schema, &declared.compatibility)
    });
    Dependency {
        kind,
        capability: declared.capability.clone(),
        schema: declared.schema.clone(),
        compatibility: declared.compatibility.to_string(),
        minimum_capacity: declared.minimum_capacity,
        startup: match declared.startup() {
            DependencyStartup::BeforeStart => Startup::BeforeStart,
            DependencyStartup::BeforePromotion => Startup::BeforePromotion,
        },
        provider: external.map(|external| external.provider_id.clone()),
        // The party that selected the provider.
        provider_authority: external.map(|_| "operator".parse().expect("the literal is a valid name")),
        // The digest of the provider's `ProcessSpec`. An external provider has none.
        provider_expected: None,
        provider_endpoint: external.map(|external| external.endpoint.to_string()),
    }
}

/// Returns the file name and digest of the service's executable.
fn executable(built: &BuiltRelease) -> Option<(&str, Digest)> {
    find_artifact(built, built.plan.executable()?)
}

fn find_artifact<'a>(built: &BuiltRelease, name: &'a str) -> Option<(&'a str, Digest)> {
    let artifact = built.manifest.artifacts.iter().find(|artifact| artifact.destination.as_str() == name)?;
    Some((name, artifact.digest))
}

/// The per-instance inputs of [`launch`].
#[derive(Debug)]
pub(crate) struct InstanceConfig<'a> {
    /// The instance ID and its port index.
    pub member: Backend,
    /// The directory of the files that tell the instance its identity.
    pub bundle: &'a Path,
    /// The directory of the installed release.
    pub release: PathBuf,
    /// The seed of this instance's signing key.
    pub activation_key: [u8; 32],
    /// The other secrets, by variable name.
    pub secrets: BTreeMap<EnvironmentName, Vec<u8>>,
}

/// Builds the launch settings for an instance of a release.
///
/// # Errors
/// Fails if the release has no program.
pub(crate) fn launch(built: &BuiltRelease, config: InstanceConfig<'_>) -> Result<Launch, String> {
    let (plan, binding) = (&built.plan, built.plan.binding());
    let workload = &binding.workload;
    let (name, digest) = executable(built).ok_or("the release has no program to start")?;
    let (backend, instance_key_seed) = (config.member, config.activation_key);
    let (instance, port_index) = (backend.instance, backend.port_index);
    let mut environment: BTreeMap<String, String> =
        workload.environment.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    environment.insert(IDENTITY_BUNDLE_ENV.to_owned(), config.bundle.display().to_string());
    if binding.route.is_none() {
        environment.insert(PROBE_SOCKET_ENV.to_owned(), probe_socket(&instance).display().to_string());
    }
    let paths = |paths: &[crate::config::document::text::AbsolutePath]| -> Vec<PathBuf> {
        paths.iter().map(|path| path.as_path().to_owned()).collect()
    };
    let (mut read_only, mut read_write) = (paths(&workload.read_only_paths), paths(&workload.read_write_paths));
    read_only.extend([config.release.clone(), config.bundle.to_owned()]);
    if plan.recipe().needs_write_lease() {
        let record = binding.write_lease_record();
        environment.insert(WRITE_LEASE_ENV.to_owned(), record.to_string());
        read_only.extend(record.as_path().parent().map(Path::to_owned));
    }
    // With enforcement, the daemon makes the data writable only when it grants the lease.
    if plan.enforces_lease() {
        read_only.push(binding.state_root().as_path().to_owned());
    } else if plan.recipe().state.is_some() {
        read_write.push(binding.state_root().as_path().to_owned());
    }
    let mut credentials: BTreeMap<String, Secret> =
        config.secrets.into_iter().map(|(name, secret)| (name.to_string(), Secret::new(secret))).collect();
    credentials.insert(INSTANCE_KEY_ENV.to_owned(), Secret::new(instance_key_seed));
    Ok(Launch {
        instance,
        target: plan.target().clone(),
        executable: config.release.join(name),
        executable_digest: digest,
        arguments: plan.arguments(),
        environment,
        credentials,
        listen: address(binding, port_index),
        working_directory: config.release,
        user: None,
        group: workload.state_group.as_ref().map(ToString::to_string),
        read_only,
        read_write,
        devices: paths(&workload.devices),
        network: match workload.network {
            crate::config::binding::Network::HostPrivate => Network::Host,
            crate::config::binding::Network::None => Network::None,
        },
        limits: limits(workload),
    })
}

/// Derives the instance ID of the process that migrates the data for a new instance (the candidate).
pub(crate) fn migration_instance_id(candidate: &Digest) -> Digest {
    Digest::of(format!("idunn.migration.v1\0{candidate}"))
}

/// Builds the launch settings for a migration that writes to `output`. It can write only in the new data directory
/// (state root), and gets none of the service's credentials.
///
/// # Errors
/// Fails if the release has no migration or the binding does not allow it.
pub fn migration(built: &BuiltRelease, instance: Digest, release: PathBuf, output: PathBuf) -> Result<Launch, String> {
    let (plan, workload) = (&built.plan, &built.plan.binding().workload);
    let declared = plan.recipe().state.as_ref().and_then(|state| state.migration.as_ref());
    let (migration, previous) = declared
        .zip(workload.previous_state_root.as_ref())
        .ok_or("the release has no migration, or the binding does not allow it")?;
    let program = plan.recipe().artifact(&migration.executable_artifact);
    let program = program.and_then(|artifact| find_artifact(built, artifact.destination.as_str()));
    let (name, digest) = program.ok_or("the release lacks the migration's executable")?;
    let argument = |argument: &Argument| match argument {
        Argument::Literal { value } => value.to_string(),
        Argument::Binding { name } if name.as_str() == STATE_ROOT => output.display().to_string(),
        Argument::Binding { .. } => previous.to_string(),
    };
    Ok(Launch {
        instance,
        target: plan.target().clone(),
        executable: release.join(name),
        executable_digest: digest,
        arguments: migration.arguments.iter().map(argument).collect(),
        environment: BTreeMap::new(),
        credentials: BTreeMap::new(),
        listen: None,
        working_directory: release.clone(),
        user: None,
        group: workload.state_group.as_ref().map(ToString::to_string),
        read_only: vec![release, previous.as_path().to_owned()],
        // Mount the root, not `output`, which any member of the state group could replace with a symlink.
        read_write: vec![plan.binding().state_root().as_path().to_owned()],
        devices: Vec::new(),
        network: Network::None,
        limits: limits(workload),
    })
}

fn limits(workload: &Workload) -> Limits {
    Limits {
        memory_bytes: u64::from(workload.memory_mebibytes) << 20,
        cpu_percent: workload.cpu_quota_percent,
        tasks: MAX_TASKS,
    }
}

/// Generates a request ID of the form `TARGET-RANDOM`.
///
/// # Errors
/// Fails if no randomness is available or the target's name is too long.
pub(crate) fn new_request_id(target: &Name) -> io::Result<Name> {
    let suffix = &Digest::of(new_seed()?).hex()[..8];
    format!("{target}-{suffix}").parse().map_err(io::Error::other)
}

/// Extracts the target's name from a request ID.
pub(crate) fn target_of(request_id: &Name) -> Option<Name> {
    request_id.as_str().rsplit_once('-')?.0.parse().ok()
}
