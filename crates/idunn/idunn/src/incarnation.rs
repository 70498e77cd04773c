//! From a built release to what decisions, the service itself and the workload driver have to know of it.

#[cfg(test)]
mod tests;

use crate::binding::{Binding, Strategy, Workload, WorkloadDriver};
use crate::build::Built;
use crate::declaration::{self, Argument, DependencyStartup, STATE_ROOT};
use crate::document::text::EnvironmentName;
use crate::plan::Plan;
use crate::workload::{Launch, Limits, Network, Secret};
use idunn_promotion::{Deadlines, Membership, Product, Rollout, Sealed, Terms};
use idunn_runtime::{
    ACTIVATION_KEY, BUNDLE, Capability, Dependency, DependencyKind, Digest, Expected, IdentityId, Name,
    PRESENCE_SOCKET, Route, Startup, Transport, WRITE_LEASE, new_seed,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Processes and threads of one service; what a service is started with by systemd, too.
const TASKS: u32 = 4096;

/// What decisions have to know of a release.
///
/// # Errors
/// When no process of it could prove what it is, with what would help.
pub fn sealed(built: &Built) -> Result<Sealed, String> {
    Ok(Sealed { release: built.release, plan: built.plan.id(), terms: terms(&built.plan)? })
}

fn terms(plan: &Plan) -> Result<Terms, String> {
    let binding = plan.binding();
    let site = binding.workload.driver == WorkloadDriver::StaticRelease;
    if binding.route.is_some() && binding.workload.network == crate::binding::Network::None {
        return Err(format!("{} has the network `none`, so its route could lead nowhere", plan.target()));
    }
    let fragment = binding.route_id().map(|id| format!("{id}.conf"));
    let named = binding.route.as_ref().and_then(|route| route.config_path.as_ref());
    if let Some((path, fragment)) = named.zip(fragment)
        && path.as_path().file_name().is_none_or(|name| *name != *fragment)
    {
        return Err(format!("the binding's `config_path` has to end with {fragment}, as its route is called"));
    }
    // Who listens nowhere takes a place from nobody.
    let places = binding.route.as_ref().map(|route| route.private_port_end - route.private_port_start + 1);
    let seconds = |seconds: u32| Duration::from_secs(seconds.into());
    let deadlines = &binding.deadlines;
    Ok(Terms {
        product: if site { Product::Site } else { Product::Service },
        routed: binding.route.is_some(),
        leased: plan.recipe().needs_write_lease(),
        rollout: match (binding.rollout.strategy, binding.rollout.overlap) {
            (Strategy::StopThenStart, _) => Rollout::StopFirst,
            (_, true) => Rollout::Overlap,
            _ => Rollout::Fenced,
        },
        slots: places.and_then(|ports| u8::try_from(ports).ok()).unwrap_or(u8::MAX),
        retain: u8::try_from(binding.rollout.retain_releases).unwrap_or(u8::MAX),
        deadlines: Deadlines {
            installing: seconds(deadlines.installing),
            starting: seconds(deadlines.starting),
            warming: seconds(deadlines.warming),
            letting_go: seconds(deadlines.letting_go),
            fencing: seconds(deadlines.fencing),
            ready: seconds(deadlines.ready),
            routing: seconds(deadlines.routing),
            aborting: seconds(deadlines.aborting),
        },
        drain: seconds(binding.rollout.drain_seconds),
    })
}

/// The private address of a place.
#[must_use]
pub fn address(binding: &Binding, slot: u8) -> Option<SocketAddr> {
    let route = binding.route.as_ref()?;
    Some((Ipv4Addr::LOCALHOST, route.private_port_start + u16::from(slot)).into())
}

/// Where a process answers questions that takes no traffic. Its `/tmp` is its own, so nobody else can be there.
#[must_use]
pub fn socket(instance: &Digest) -> PathBuf {
    format!("/tmp/idunn-{}", &instance.hex()[..16]).into()
}

/// The place of a private address.
#[must_use]
pub fn slot(binding: &Binding, address: SocketAddr) -> Option<u8> {
    let route = binding.route.as_ref()?;
    address.port().checked_sub(route.private_port_start).and_then(|slot| u8::try_from(slot).ok())
}

/// The route of a binding when it leads to a process; nothing without a route.
#[must_use]
pub fn route(binding: &Binding, member: Membership) -> Option<crate::route::Membership> {
    let (route, backend) = binding.route.as_ref().zip(address(binding, member.slot))?;
    let (_, stable) = route.stable_endpoint.parts();
    let id = binding.route_id()?.clone();
    Some(crate::route::Membership { route: id, stable: stable.into(), instance: member.instance, backend })
}

/// The incarnation as others may know it, at one of its places. The same arguments make the same bytes.
#[must_use]
pub fn expected(built: &Built, slot: u8, signer: IdentityId) -> Expected {
    let (plan, binding, recipe) = (&built.plan, built.plan.binding(), built.plan.recipe());
    let service = recipe.service.as_ref();
    let transport = service.map_or(Transport::Private, |service| match service.transport {
        declaration::Transport::Http => Transport::Http,
        declaration::Transport::Tcp => Transport::Tcp,
        declaration::Transport::Udp => Transport::Udp,
        declaration::Transport::Private => Transport::Private,
    });
    let route = binding.route.as_ref().zip(binding.route_id()).zip(address(binding, slot));
    Expected {
        target: plan.target().clone(),
        plan: plan.id(),
        incarnation: Digest::of(format!("idunn.incarnation.v1\0{}\0{}", plan.id(), built.release)),
        release: built.release,
        source_repository: binding.repository.origin.to_string(),
        source_revision: built.facts.revision.to_string(),
        recipe: Digest::of(recipe.text()),
        runtime: binding.runtime_id().clone(),
        signer,
        health_contract: service.map_or_else(|| plan.target().clone(), |service| service.health.contract.clone()),
        artifact: program(built).map_or(built.release, |(_, digest)| digest),
        state_generation: recipe.state.as_ref().map(|state| state.schema_generation.clone()),
        state_contract: plan.state_contract(),
        needs_write_lease: recipe.needs_write_lease(),
        route: route.map(|((route, id), address)| Route {
            route: id.clone(),
            transport,
            stable_endpoint: route.stable_endpoint.to_string(),
            candidate_endpoint: transport.endpoint(address),
        }),
        capabilities: capabilities(plan),
        dependencies: dependencies(plan),
    }
}

/// What a release provides to others.
#[must_use]
pub fn capabilities(plan: &Plan) -> BTreeSet<Capability> {
    let provided = plan.recipe().provides.iter().map(|provided| Capability {
        capability: provided.capability.clone(),
        schema: provided.schema.clone(),
        compatibility: provided.compatibility.to_string(),
        capacity: provided.capacity,
    });
    provided.collect()
}

/// What a release needs of others.
#[must_use]
pub fn dependencies(plan: &Plan) -> BTreeSet<Dependency> {
    plan.recipe().dependencies.iter().map(|needed| dependency(plan.binding(), needed)).collect()
}

fn dependency(binding: &Binding, needed: &declaration::Dependency) -> Dependency {
    let kind = match needed.kind {
        declaration::DependencyKind::Bootstrap => DependencyKind::Bootstrap,
        declaration::DependencyKind::Required => DependencyKind::Required,
        declaration::DependencyKind::Optional => DependencyKind::Optional,
        declaration::DependencyKind::SharedInfrastructure => DependencyKind::SharedInfrastructure,
        declaration::DependencyKind::Private => DependencyKind::Private,
        declaration::DependencyKind::ExternalOperatorBinding => DependencyKind::ExternalOperatorBinding,
    };
    // Who provides the others may change while this incarnation lives, so it is no part of what was sealed.
    let external = binding.external_capabilities.iter().find(|external| {
        kind == DependencyKind::ExternalOperatorBinding
            && (&external.capability, &external.schema, &external.compatibility)
                == (&needed.capability, &needed.schema, &needed.compatibility)
    });
    Dependency {
        kind,
        capability: needed.capability.clone(),
        schema: needed.schema.clone(),
        compatibility: needed.compatibility.to_string(),
        minimum_capacity: needed.minimum_capacity,
        startup: match needed.startup() {
            DependencyStartup::BeforeStart => Startup::BeforeStart,
            DependencyStartup::BeforePromotion => Startup::BeforePromotion,
        },
        provider: external.map(|external| external.provider_id.clone()),
        provider_authority: external.map(|_| "operator".parse().expect("a word is a name")),
        provider_expected: None,
        provider_endpoint: external.map(|external| external.endpoint.to_string()),
    }
}

/// The service's program: its name in the release, and what it holds.
fn program(built: &Built) -> Option<(&str, Digest)> {
    file(built, built.plan.executable()?)
}

fn file<'a>(built: &Built, name: &'a str) -> Option<(&'a str, Digest)> {
    let artifact = built.manifest.artifacts.iter().find(|artifact| artifact.destination.as_str() == name)?;
    Some((name, artifact.digest))
}

/// What a process gets that is only its own.
#[derive(Debug)]
pub struct Own<'a> {
    /// Which process it is, and where it listens.
    pub member: Membership,
    /// The directory with the records that say who it is.
    pub bundle: &'a Path,
    /// Its release.
    pub release: PathBuf,
    /// The key of this start.
    pub activation_key: [u8; 32],
    /// Its other secrets, by the names of their variables.
    pub secrets: BTreeMap<EnvironmentName, Vec<u8>>,
}

/// How to start a process of a release.
///
/// # Errors
/// When the release has no program.
pub fn launch(built: &Built, own: Own<'_>) -> Result<Launch, String> {
    let (plan, binding) = (&built.plan, built.plan.binding());
    let workload = &binding.workload;
    let (name, digest) = program(built).ok_or("the release has no program to start")?;
    let Membership { instance, slot } = own.member;
    let mut environment: BTreeMap<String, String> =
        workload.environment.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    environment.insert(BUNDLE.to_owned(), own.bundle.display().to_string());
    if binding.route.is_none() {
        environment.insert(PRESENCE_SOCKET.to_owned(), socket(&instance).display().to_string());
    }
    let paths = |paths: &[crate::document::text::AbsolutePath]| -> Vec<PathBuf> {
        paths.iter().map(|path| path.as_path().to_owned()).collect()
    };
    let (mut read_only, mut read_write) = (paths(&workload.read_only_paths), paths(&workload.read_write_paths));
    read_only.extend([own.release.clone(), own.bundle.to_owned()]);
    if plan.recipe().needs_write_lease() {
        let record = binding.write_lease_record();
        environment.insert(WRITE_LEASE.to_owned(), record.to_string());
        read_only.extend(record.as_path().parent().map(Path::to_owned));
    }
    if plan.enforces_lease() {
        read_only.push(binding.state_root().as_path().to_owned());
    } else if plan.recipe().state.is_some() {
        read_write.push(binding.state_root().as_path().to_owned());
    }
    let mut credentials: BTreeMap<String, Secret> =
        own.secrets.into_iter().map(|(name, secret)| (name.to_string(), Secret::new(secret))).collect();
    credentials.insert(ACTIVATION_KEY.to_owned(), Secret::new(own.activation_key));
    Ok(Launch {
        instance,
        target: plan.target().clone(),
        executable: own.release.join(name),
        executable_digest: digest,
        arguments: plan.arguments(),
        environment,
        credentials,
        listen: address(binding, slot),
        working_directory: own.release,
        user: None,
        group: workload.state_group.as_ref().map(ToString::to_string),
        read_only,
        read_write,
        devices: paths(&workload.devices),
        network: match workload.network {
            crate::binding::Network::HostPrivate => Network::Host,
            crate::binding::Network::None => Network::None,
        },
        limits: limits(workload),
    })
}

/// The process that brings state forward for a candidate, by the name that it has for ever.
#[must_use]
pub fn migration_of(candidate: &Digest) -> Digest {
    Digest::of(format!("idunn.migration.v1\0{candidate}"))
}

/// How to start what brings state forward: the program of an installed release, which fills `place` from where the state
/// was. It may write nowhere else, and has nothing that would let it speak for the service.
///
/// # Errors
/// When the release has no such program, or the binding does not permit it.
pub fn migration(built: &Built, instance: Digest, release: PathBuf, place: PathBuf) -> Result<Launch, String> {
    let (plan, workload) = (&built.plan, &built.plan.binding().workload);
    let declared = plan.recipe().state.as_ref().and_then(|state| state.migration.as_ref());
    let (migration, previous) =
        declared.zip(workload.previous_state_root.as_ref()).ok_or("the release has no migration that is permitted")?;
    let program = plan.recipe().artifact(&migration.executable_artifact);
    let program = program.and_then(|artifact| file(built, artifact.destination.as_str()));
    let (name, digest) = program.ok_or("the release lacks the program of its migration")?;
    let argument = |argument: &Argument| match argument {
        Argument::Literal { value } => value.to_string(),
        Argument::Binding { name } if name.as_str() == STATE_ROOT => place.display().to_string(),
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
        // Whoever is of its group could put a link in the place of what is inside.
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
        tasks: TASKS,
    }
}

/// A new id for a command for a target.
///
/// # Errors
/// When the system has no random bytes, or the target's name leaves no room.
pub fn command_for(target: &Name) -> io::Result<Name> {
    let word = &Digest::of(new_seed()?).hex()[..8];
    format!("{target}-{word}").parse().map_err(io::Error::other)
}

/// The name of the target that a command is for, which its id begins with.
#[must_use]
pub fn target_of(command: &Name) -> Option<Name> {
    command.as_str().rsplit_once('-')?.0.parse().ok()
}
