//! What all targets share: the files, the drivers, the builds, and what follows from the records of one target.

use super::drivers::Drivers;
use super::metrics::Counts;
use super::signal::Signal;
use super::{Options, ServeError};
use crate::bindings::Bindings;
use crate::build::{Builds, Built};
use crate::declaration::{Conflict, Recipe};
use crate::odin::{self, Topology, Watch};
use crate::plan::Plan;
use crate::release::Releases;
use crate::route::firewall::Firewall;
use crate::store::{self, Control, History, Incidents};
use crate::{build, incarnation, input, source};
use idunn_promotion::{Missing, State, Time};
use idunn_runtime::{Bundle, Digest, Issuer, LeaseFile, Name, Role, SigningKey, Startup};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::sync::Arc;

/// An error with its causes, for a note or a log line.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// What all targets share.
pub(super) struct Host {
    pub(super) options: Options,
    pub(super) control: Control,
    pub(super) history: History,
    pub(super) built: store::Releases,
    pub(super) bindings: Bindings,
    pub(super) drivers: Drivers,
    pub(super) firewall: Firewall,
    pub(super) builds: Builds,
    pub(super) sources: source::Sources,
    pub(super) identity: SigningKey,
    pub(super) topology: store::Kept,
    /// Asks providers, for decisions alone.
    watch: Watch,
    pub(super) odin: odin::client::Client,
    pub(super) incidents: Incidents,
    /// Wakes whoever tells people of incidents.
    pub(super) pager: Signal,
    pub(super) counts: Counts,
}

impl Host {
    pub(super) fn open(options: Options, control: Control) -> Result<Self, ServeError> {
        let paths = options.paths.clone();
        let identity = match SigningKey::open(&paths.identity(), Role::Idunn) {
            Ok(key) => key,
            Err(_) if !paths.identity().exists() => SigningKey::create(&paths.identity(), Role::Idunn)?,
            Err(error) => return Err(error.into()),
        };
        let root = paths.builds();
        let failed = |source| ServeError::Directory { path: root.clone(), source };
        let sources = source::Sources::open(&paths.mirrors()).map_err(failed)?;
        let builds = Builds::new(build::Options {
            workspaces: root.join("workspaces"),
            logs: paths.build_logs(),
            retain_logs: options.retain_logs,
            sources: sources.clone(),
            inputs: input::Inputs {
                root: root.join("inputs"),
                maximum_bytes: options.most_input_bytes,
                authorities: None,
            },
            cgroups: crate::cgroup::Cgroups::open("/sys/fs/cgroup".as_ref(), "idunn-builds").ok(),
            at_once: options.builds_at_once,
            waiting: options.builds_waiting,
        });
        let builds = builds.map_err(failed)?;
        let topology = paths.topology();
        topology.parent().map_or(Ok(()), passage)?;
        Ok(Self {
            incidents: Incidents::new(&paths.state, options.retain_history),
            pager: Signal::new()?,
            counts: Counts::default(),
            topology: super::projection::open(&topology, Issuer { public_key: identity.public_key() })?,
            watch: Watch::default(),
            odin: odin::client::Client::default(),
            control,
            history: History::new(&paths.state, options.retain_history),
            built: store::Releases::new(&paths.state),
            bindings: Bindings::new(paths.bindings(), options.node.clone()),
            drivers: Drivers::new(paths, options.keeper.clone(), options.nginx.clone()),
            firewall: Firewall::default(),
            builds,
            sources,
            identity,
            options,
        })
    }

    /// The releases that a target's state names, those of the newest first, and then those of processes that are still
    /// there: only these may tell of a route that a newer binding lacks.
    pub(super) fn named(&self, state: &State) -> Result<Vec<Arc<Built>>, Cause> {
        let mut releases = used(state);
        releases.dedup();
        let named = releases.iter().map(|release| self.built.get(&state.target, release));
        let mut named = named.collect::<Result<Vec<_>, _>>()?;
        for (_, built) in self.instances(&state.target)? {
            if !named.iter().any(|known| known.release == built.release) {
                named.push(built);
            }
        }
        Ok(named)
    }

    /// Where the releases of a target are installed. There are several only while that changes.
    pub(super) fn roots(&self, named: &[Arc<Built>]) -> io::Result<Vec<Releases>> {
        let mut roots: Vec<_> = named.iter().map(|built| built.plan.binding().release_root()).collect();
        roots.sort();
        roots.dedup();
        roots.iter().map(|root| Releases::open(root.as_path())).collect()
    }

    /// The write leases of a target. There are several only while the place of the record changes.
    pub(super) fn leases(&self, named: &[Arc<Built>]) -> Vec<LeaseFile> {
        let mut files = BTreeMap::new();
        for built in named.iter().filter(|built| built.plan.recipe().needs_write_lease()) {
            files.entry(built.plan.binding().write_lease_record()).or_insert_with(|| lease(built));
        }
        files.into_values().collect()
    }

    /// Every process of a target that was ever started and not removed, with its release.
    pub(super) fn instances(&self, target: &Name) -> Result<Vec<(Digest, Arc<Built>)>, Cause> {
        let directory = self.options.paths.instances(target);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            result => result?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            let Some(instance) = name.to_str().and_then(|name| format!("sha256-{name}").parse().ok()) else { continue };
            let Bundle { expected, .. } = Bundle::read(&entry.path())?;
            found.push((instance, self.built.get(target, &expected.release)?));
        }
        found.sort_by_key(|(instance, _)| *instance);
        Ok(found)
    }

    /// What Odin's part sees: all incarnations as they are published.
    pub(super) fn incarnations(&self) -> Result<Topology<'_>, Cause> {
        let states = self.control.targets()?.records;
        let (published, idunn) = (self.topology.read()?, self.identity.public_key());
        Ok(Topology::read(&published, states.values(), &self.built, &self.drivers, idunn))
    }

    /// What a release needs of other targets and does not have.
    pub(super) fn missing(&self, built: &Built) -> Result<Vec<Missing>, Cause> {
        let mut missing = self.conflicts(&built.plan)?;
        if !incarnation::dependencies(&built.plan).iter().any(odin::is_required) {
            // Without Odin's part, everybody goes on who does not depend on others.
            return Ok(missing);
        }
        for needed in self.incarnations()?.resolve(&self.watch, &built.plan) {
            let Some(lack) = needed.lacks else { continue };
            missing.push(Missing {
                before_start: needed.startup == Startup::BeforeStart,
                why: format!("it needs {} as {} {}: {lack}", needed.capability, needed.schema, needed.compatibility),
                help: lack.help(),
                capability: needed.capability,
            });
        }
        Ok(missing)
    }

    /// The admitted targets beside which a release must not run, or that must not run beside it.
    fn conflicts(&self, plan: &Plan) -> Result<Vec<Missing>, Cause> {
        if plan.recipe().conflicts.is_empty() && plan.recipe().provides.is_empty() {
            return Ok(Vec::new());
        }
        let clash = |one: &Recipe, other: &Recipe| {
            let provided =
                |conflict: &&Conflict| other.provides.iter().any(|one| one.capability == conflict.capability);
            one.conflicts.iter().find(provided).cloned()
        };
        let states = self.control.targets()?.records.into_values().filter(|state| state.target != *plan.target());
        let found = states.filter_map(|state| {
            let other = self.built.get(&state.target, &state.serving()?.sealed.release).ok()?;
            let (own, theirs) = (plan.recipe(), other.plan.recipe());
            let Conflict { capability, reason } = clash(own, theirs).or_else(|| clash(theirs, own))?;
            let why = format!("it must not run beside {}, because of {capability}: {reason}", state.target);
            Some(Missing { capability, before_start: true, why, help: None })
        });
        Ok(found.collect())
    }
}

/// The releases that a state names.
pub(super) fn used(state: &State) -> Vec<Digest> {
    let transactions = state.transactions().filter_map(|tx| tx.sealed);
    let site = state.site.into_iter().flat_map(|site| [Some(site.shown), site.before]).flatten();
    let admitted = state.admitted.map(|admitted| admitted.sealed);
    transactions.chain(admitted).chain(site).map(|sealed| sealed.release).collect()
}

/// The write lease of a release's processes, which belongs to whoever the state belongs to.
pub(super) fn lease(built: &Built) -> LeaseFile {
    let binding = built.plan.binding();
    let group = fs::metadata(binding.state_root().as_path()).ok().map(|metadata| metadata.gid());
    let group = group.filter(|_| rustix::process::geteuid().is_root());
    LeaseFile::new(binding.write_lease_record().as_path(), built.plan.target().clone(), group)
}

/// Makes a directory that others may pass through, but not list.
pub(super) fn passage(path: &std::path::Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o711).create(path)
}

/// The moment, by clocks that nobody can set and by one that people read.
///
/// # Errors
/// When the kernel does not say which boot this is.
pub fn now() -> io::Result<Time> {
    let up = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let millis = |seconds: i64, nanoseconds: i64| seconds * 1000 + nanoseconds / 1_000_000;
    Ok(Time {
        boot: Digest::of(os_linux::process::boot_id()?),
        up_millis: u64::try_from(millis(up.tv_sec, up.tv_nsec)).unwrap_or_default() * u64::from(super::crash::haste()),
        unix_millis: idunn_runtime::unix_millis(),
    })
}
