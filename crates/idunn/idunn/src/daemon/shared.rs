//! The stores, drivers and build queue that all targets share, and queries on them.
//!
//! A target is a service or static site, and `TargetState` is its stored deployment state. Each release keeps the
//! recipe (build instructions) and binding (operator's configuration) that it was built with, so the releases of one
//! target can name different paths. A lease file names the process that may write the service's data.

use super::drivers::Drivers;
use super::metrics::Counters;
use super::reports::PendingReports;
use super::signal::Signal;
use super::{Options, ServeError};
use crate::build;
use crate::build::input;
use crate::build::{Builds, BuiltRelease};
use crate::config::bindings::Bindings;
use crate::config::plan::Plan;
use crate::config::recipe::{Conflict, Recipe};
use crate::fleet::hosts::{Hosts, Timestamp};
use crate::odin::{self, Prober, Registry};
use crate::release::InstalledReleases;
use crate::route::firewall::Firewall;
use crate::source;
use crate::store::failures::Cause;
use crate::store::{self, History, Incidents, StateStore};
use idunn_promotion::{TargetState, Time, UnmetDependency};
use idunn_runtime::{Digest, IdentityBundle, Issuer, LeaseFile, Name, Role, SigningKey};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::sync::Arc;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The state that the daemon's threads share.
pub(super) struct Daemon {
    pub(super) options: Options,
    pub(super) state_store: StateStore,
    pub(super) history: History,
    pub(super) release_store: store::ReleaseStore,
    pub(super) bindings: Bindings,
    pub(super) drivers: Drivers,
    pub(super) firewall: Firewall,
    pub(super) builds: Builds,
    pub(super) sources: source::Sources,
    pub(super) signing_key: SigningKey,
    /// The registry: the published list of expected processes.
    pub(super) registry_file: store::CachedFile,
    /// Probes the services that a deployment depends on. The HTTP status endpoint has its own prober.
    pub(super) prober: Prober,
    /// The status of the followed hosts.
    pub(super) hosts: parking_lot::Mutex<Hosts>,
    /// For each target, the last deployment that claimed it, and since when.
    pub(super) claim_times: parking_lot::Mutex<BTreeMap<Name, (Name, Timestamp)>>,
    pub(super) pending_reports: PendingReports,
    /// The client for Odin, the discovery service.
    pub(super) odin: odin::client::Client,
    pub(super) incidents: Incidents,
    /// Wakes the incident notifier.
    pub(super) notifier_signal: Signal,
    /// Wakes the monitor of running services.
    pub(super) monitor_signal: Signal,
    /// Wake the thread of each target.
    pub(super) target_signals: parking_lot::Mutex<BTreeMap<Name, Arc<Signal>>>,
    pub(super) counters: Counters,
}

impl Daemon {
    pub(super) fn open(options: Options, state_store: StateStore) -> Result<Self, ServeError> {
        let paths = options.paths.clone();
        // The daemon's own key, which signs a certificate for each process that it starts.
        let signing_key = match SigningKey::open(&paths.identity(), Role::Idunn) {
            Ok(key) => key,
            Err(_) if !paths.identity().exists() => SigningKey::create(&paths.identity(), Role::Idunn)?,
            Err(error) => return Err(error.into()),
        };
        let root = paths.builds();
        let directory_error = |source| ServeError::Directory { path: root.clone(), source };
        let sources = source::Sources::open(&paths.mirrors()).map_err(directory_error)?;
        let builds = Builds::new(build::Options {
            workspaces: root.join("workspaces"),
            logs: paths.build_logs(),
            retain_logs: options.retain_logs,
            sources: sources.clone(),
            inputs: input::Inputs {
                root: root.join("inputs"),
                maximum_bytes: options.max_input_bytes,
                // Use the host's CA certificates.
                authorities: None,
            },
            cgroups: crate::system::cgroup::Cgroups::open("/sys/fs/cgroup".as_ref(), "idunn-builds").ok(),
            at_once: options.max_concurrent_builds,
            waiting: options.max_queued_builds,
        });
        let builds = builds.map_err(directory_error)?;
        let registry_path = paths.registry();
        registry_path.parent().map_or(Ok(()), create_traversable_directory)?;
        Ok(Self {
            incidents: Incidents::new(&paths.state, options.retain_history),
            notifier_signal: Signal::new()?,
            monitor_signal: Signal::new()?,
            target_signals: parking_lot::Mutex::default(),
            counters: Counters::default(),
            registry_file: super::registry::open(&registry_path, Issuer { public_key: signing_key.public_key() })?,
            prober: Prober::default(),
            hosts: parking_lot::Mutex::default(),
            claim_times: parking_lot::Mutex::default(),
            pending_reports: PendingReports::default(),
            odin: odin::client::Client::default(),
            state_store,
            history: History::new(&paths.state, options.retain_history),
            release_store: store::ReleaseStore::new(&paths.state),
            bindings: Bindings::new(paths.bindings(), options.node.clone()),
            drivers: Drivers::new(paths, options.keeper.clone(), options.nginx.clone()),
            firewall: Firewall::default(),
            builds,
            sources,
            signing_key,
            options,
        })
    }

    /// Returns the releases that a target's state refers to, newest first, followed by those of its remaining
    /// instances. The latter may have a route that the newer bindings no longer mention.
    pub(super) fn referenced_releases(&self, state: &TargetState) -> Result<Vec<Arc<BuiltRelease>>, BoxError> {
        let mut releases = referenced_ids(state);
        releases.dedup();
        let releases_in_use = releases.iter().map(|release| self.release_store.get(&state.target, release));
        let mut releases_in_use = releases_in_use.collect::<Result<Vec<_>, _>>()?;
        for (_, built) in self.instances(&state.target)? {
            if !releases_in_use.iter().any(|known| known.release == built.release) {
                releases_in_use.push(built);
            }
        }
        Ok(releases_in_use)
    }

    /// Returns a target's release directories. There are several only while `release_root` is being changed.
    pub(super) fn release_roots(&self, releases_in_use: &[Arc<BuiltRelease>]) -> io::Result<Vec<InstalledReleases>> {
        let mut roots: Vec<_> = releases_in_use.iter().map(|built| built.plan.binding().release_root()).collect();
        roots.sort();
        roots.dedup();
        roots.iter().map(|root| InstalledReleases::open(root.as_path())).collect()
    }

    /// Returns a target's lease files. There are several only while the lease's path is being changed.
    pub(super) fn lease_files(&self, releases_in_use: &[Arc<BuiltRelease>]) -> Vec<LeaseFile> {
        let mut files = BTreeMap::new();
        for built in releases_in_use.iter().filter(|built| built.plan.recipe().needs_write_lease()) {
            files.entry(built.plan.binding().write_lease_record()).or_insert_with(|| lease_file(built));
        }
        files.into_values().collect()
    }

    /// Returns each process (instance) of a target that has not been removed, with its release.
    pub(super) fn instances(&self, target: &Name) -> Result<Vec<(Digest, Arc<BuiltRelease>)>, BoxError> {
        let directory = self.options.paths.instances(target);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result?,
        };
        let mut instances = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            let Some(instance) = name.to_str().and_then(|name| format!("sha256-{name}").parse().ok()) else { continue };
            let bundle = IdentityBundle::read(&entry.path())?;
            instances.push((instance, self.release_store.get(target, &bundle.spec.release)?));
        }
        instances.sort_by_key(|(instance, _)| *instance);
        Ok(instances)
    }

    /// Opens an incident and notifies the operator, unless the target has an open one with this cause.
    pub(super) fn open_incident(&self, target: &Name, cause: Cause, text: String) -> Result<(), BoxError> {
        if self.incidents.open_failure(target, cause, text, now()?)? {
            self.notifier_signal.wake();
        }
        Ok(())
    }

    /// Closes the target's incidents whose cause `is_resolved`, and notifies the operator.
    pub(super) fn close_incidents(&self, target: &Name, is_resolved: impl Fn(&Cause) -> bool) -> Result<(), BoxError> {
        if self.incidents.close_failures(target, is_resolved, now()?)? {
            self.notifier_signal.wake();
        }
        Ok(())
    }

    /// Reads the service discovery registry.
    pub(super) fn registry(&self) -> Result<Registry<'_>, BoxError> {
        let states = self.state_store.targets()?.records;
        let (published, daemon_key) = (self.registry_file.read()?, self.signing_key.public_key());
        Ok(Registry::read(&published, states.values(), &self.release_store, &self.drivers, daemon_key))
    }

    /// Returns the conflicts between a release and the deployed targets, in both directions.
    pub(super) fn conflicts(&self, plan: &Plan) -> Result<Vec<UnmetDependency>, BoxError> {
        if plan.recipe().conflicts.is_empty() && plan.recipe().provides.is_empty() {
            return Ok(Vec::new());
        }
        let find_conflict = |recipe: &Recipe, other: &Recipe| {
            let is_provided =
                |conflict: &&Conflict| other.provides.iter().any(|provided| provided.capability == conflict.capability);
            recipe.conflicts.iter().find(is_provided).cloned()
        };
        let states = self.state_store.targets()?.records.into_values().filter(|state| state.target != *plan.target());
        let conflicts = states.filter_map(|state| {
            let other = self.release_store.get(&state.target, &state.serving()?.release.id).ok()?;
            let (own, theirs) = (plan.recipe(), other.plan.recipe());
            let Conflict { capability, reason } = find_conflict(own, theirs).or_else(|| find_conflict(theirs, own))?;
            let message = format!("it conflicts with {} over {capability}: {reason}", state.target);
            Some(UnmetDependency { capability, before_start: true, reason: message, help: None })
        });
        Ok(conflicts.collect())
    }
}

/// Returns the IDs of the releases that a state refers to.
pub(super) fn referenced_ids(state: &TargetState) -> Vec<Digest> {
    // Transactions are the deployments and restarts in progress.
    let transactions = state.transactions().filter_map(|tx| tx.release);
    let site = state.site.into_iter().flat_map(|site| [Some(site.current), site.previous]).flatten();
    let current = state.current.map(|current| current.release);
    transactions.chain(current).chain(site).map(|release| release.id).collect()
}

/// Returns the lease file of a release. It has the same group as the state directory.
pub(crate) fn lease_file(built: &BuiltRelease) -> LeaseFile {
    let binding = built.plan.binding();
    let group = fs::metadata(binding.state_root().as_path()).ok().map(|metadata| metadata.gid());
    let group = group.filter(|_| rustix::process::geteuid().is_root());
    LeaseFile::new(binding.write_lease_record().as_path(), built.plan.target().clone(), group)
}

/// Creates a directory that other users can traverse but not list.
pub(super) fn create_traversable_directory(path: &std::path::Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(path)
}

/// Returns the boot ID, the monotonic time since boot, and the wall-clock time.
pub(crate) fn now() -> io::Result<Time> {
    let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let millis = |seconds: i64, nanoseconds: i64| seconds * 1000 + nanoseconds / 1_000_000;
    Ok(Time {
        boot: Digest::of(os_linux::process::boot_id()?),
        up_millis: u64::try_from(millis(uptime.tv_sec, uptime.tv_nsec)).unwrap_or_default()
            * u64::from(super::failpoints::time_scale()),
        unix_millis: idunn_runtime::unix_millis(),
    })
}
