//! The state that the components of one process share with the controller of its root objects.

use crate::children::{ComponentSpec, ExposureSpec, LinkSpec, Transport};
use crate::component::{ComponentHandle, Health};
use crate::controller::Controller;
use crate::follower::Follower;
use crate::objects::Objects;
use crate::overrides::{self, StoredSpec};
use crate::render::{Application, Parent, add_exposures, render_all};
use crate::{Kind, Root};
use controller_runtime::{Client, ClientError, Patch};
use runtime::{BoxError, TaskSet};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long [`Runtime::set_suspended`] waits for the components.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Connects the components of a process to its root objects. Clones share the same state.
///
/// A command creates the runtime, calls [`attach`](Self::attach) once it has an API server, starts the components that
/// [`component`](Self::component) returns, and then calls [`finish_startup`](Self::finish_startup). A replica
/// first calls [`observe`](Self::observe), and attaches only while it is the leader.
#[derive(Clone)]
pub struct Runtime(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    /// The roots as the flags define them, sorted by kind.
    pub(crate) declared: Vec<Root>,
    /// The Component that represents this runtime's root in a MarketNetwork.
    pub(crate) parent: Option<ComponentHandle>,
    pub(crate) state: watch::Sender<State>,
    /// Wakes the controller.
    pub(crate) changed: Notify,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    // The controller writes these fields, or else the follower.
    pub(crate) applications: Vec<Application>,
    /// The calls that a ComponentLink allows.
    pub(crate) links: BTreeSet<LinkSpec>,
    /// Increases when `applications` or `links` change. It is 0 until the stored roots have been read.
    pub(crate) revision: u64,
    /// The `metadata.generation` of each root in `applications`.
    pub(crate) generations: BTreeMap<Kind, i64>,
    /// The annotation with the flags that each root had when the process first read it, or last wrote it.
    pub(crate) known_flags: BTreeMap<Kind, Option<String>>,
    /// The stored spec of each root when a replica started.
    pub(crate) initial_specs: BTreeMap<Kind, serde_json::Value>,
    /// The number of controllers in this process. One that is stopping can overlap with the next.
    pub(crate) controllers: usize,

    // The components write these fields.
    pub(crate) is_started: bool,
    /// The health of the components that report it.
    pub(crate) health: BTreeMap<String, Health>,
    /// The bound address of each Exposure.
    pub(crate) addresses: BTreeMap<String, String>,
    /// The Exposures through an ingress relay, which the roots do not describe.
    pub(crate) relay_exposures: BTreeMap<String, ExposureSpec>,
    /// The progress of the tasks that apply changes while the components run, by component and task number.
    pub(crate) applied: BTreeMap<(Arc<str>, u64), Applied>,
    /// The missing links for which a call has been denied.
    pub(crate) denied: BTreeSet<LinkSpec>,
}

/// A component's last attempt to apply its spec.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) revision: u64,
    pub(crate) error: Option<String>,
}

impl State {
    pub(crate) fn component(&self, name: &str) -> Option<&ComponentSpec> {
        self.applications.iter().find_map(|application| application.components.get(name))
    }

    /// Returns the reason why a component has failed to apply its spec.
    pub(crate) fn apply_error(&self, component: &str) -> Option<&String> {
        let own = self.applied.iter().filter(|((name, _), _)| **name == *component);
        own.map(|(_, applied)| applied).find_map(|applied| applied.error.as_ref())
    }

    /// Passes the rendered roots and the allowed calls to the components.
    pub(crate) fn publish(&mut self, applications: Vec<Application>, links: BTreeSet<LinkSpec>, stored: &Objects) {
        if self.revision == 0 || self.applications != applications || self.links != links {
            self.revision += 1;
        }
        self.denied.retain(|link| !links.contains(link));
        self.applications = applications;
        self.links = links;
        let roots = stored.iter().filter(|((kind, _), _)| kind.is_root());
        self.generations =
            roots.filter_map(|((kind, _), root)| Some((*kind, root["metadata"]["generation"].as_i64()?))).collect();
    }

    /// Whether every component has attempted to apply the current revision.
    pub(crate) fn is_settled(&self) -> bool {
        self.applied.values().all(|applied| applied.revision == self.revision)
    }
}

impl Runtime {
    /// Creates a runtime for the roots that the flags define. It performs no I/O.
    ///
    /// With a `parent`, the roots inherit that Component's suspension, and report their health to it.
    pub fn new(mut declared: Vec<Root>, parent: Option<ComponentHandle>) -> Self {
        declared.sort_by_key(Root::kind);
        // A stored root may be suspended, so the components take no work until it has been read.
        let applications = render_all(&declared, Parent::Suspended);
        let links = applications.iter().flat_map(|application| application.links.clone()).collect();
        let state = watch::Sender::new(State { applications, links, ..State::default() });
        Self(Arc::new(Shared { declared, parent, state, changed: Notify::new() }))
    }

    /// Reads the stored roots through `client`, and passes each change to the components until `tasks` shuts down. Any
    /// number of processes may do so for a store. The flags apply only to the fields that are not stored.
    ///
    /// # Errors
    /// If the objects cannot be listed. The flags may admit more than the stored roots, so the server must not start.
    pub async fn observe(&self, client: Client, tasks: &mut TaskSet) -> Result<(), ClientError> {
        Follower { runtime: self.clone(), client }.start(tasks).await
    }

    /// Passes the settings that [`attach`](Self::attach) will apply to the components, without a write. It replaces
    /// [`observe`](Self::observe) in a process that has no replicas, and needs its settings before it can attach.
    pub async fn load(&self, client: Client) -> Result<(), ClientError> {
        Follower { runtime: self.clone(), client }.load().await
    }

    /// Returns the roots with their current settings, sorted by kind.
    pub fn roots(&self) -> Vec<Root> {
        self.0.state.borrow().applications.iter().map(|application| application.root.clone()).collect()
    }

    /// Like [`roots`](Self::roots), with their `spec.components`.
    pub(crate) fn stored_specs(&self) -> Vec<StoredSpec> {
        let spec = |application: &Application| StoredSpec {
            root: application.root.clone(),
            overrides: application.overrides.clone(),
        };
        self.0.state.borrow().applications.iter().map(spec).collect()
    }

    /// Applies the roots and their children through `client`, and keeps them reconciled until `tasks` shuts down. Only
    /// one process may do so for a store at a time.
    ///
    /// A failed write, as on a full disk, is retried in the background and does not keep the components from starting.
    pub async fn attach(&self, client: Client, tasks: &mut TaskSet) {
        self.report(|state| std::mem::replace(&mut state.is_started, false));
        if let Some(parent) = &self.0.parent {
            let _ = parent.runtime.0.state.subscribe().wait_for(|state| state.revision > 0).await;
        }
        Controller::start(self.clone(), client, tasks).await;
    }

    /// Returns the Component with this name, or `None` if the profile omits it.
    pub fn component(&self, name: &str) -> Option<ComponentHandle> {
        let exists = self.0.state.borrow().component(name).is_some();
        exists.then(|| ComponentHandle { runtime: self.clone(), name: name.into() })
    }

    /// Returns the Components of all roots.
    pub fn components(&self) -> Vec<ComponentHandle> {
        let state = self.0.state.borrow();
        let names = state.applications.iter().flat_map(|application| application.components.keys());
        names.map(|name| ComponentHandle { runtime: self.clone(), name: name.as_str().into() }).collect()
    }

    /// Adds the Exposure `name`, which publishes a Service through the ingress relay at the URL `relay`.
    ///
    /// Call it before [`attach`](Self::attach), which would otherwise delete the stored object. The caller connects to
    /// the relay, and passes the public URL to [`report_address`](Self::report_address).
    pub fn add_relay_exposure(&self, name: &str, service: &str, relay: impl ToString) {
        let (service, relay) = (service.to_owned(), Some(relay.to_string()));
        let spec = ExposureSpec { service, transport: Transport::IngressRelay, listen: None, relay };
        self.report(|state| state.relay_exposures.insert(name.to_owned(), spec.clone()) != Some(spec));
    }

    /// Publishes the address that the listener of an Exposure has bound.
    pub fn report_address(&self, exposure: &str, address: impl ToString) {
        let address = address.to_string();
        self.report(|state| state.addresses.insert(exposure.to_owned(), address.clone()) != Some(address));
    }

    /// Marks the components as starting again, which exempts their calls to the vault from the links.
    pub fn begin_startup(&self) {
        self.report(|state| std::mem::replace(&mut state.is_started, false));
    }

    /// Marks the components as running, and begins to check the links to the vault.
    pub fn finish_startup(&self) {
        self.report(|state| !std::mem::replace(&mut state.is_started, true));
    }

    /// Sets `spec.suspend` of a root, and waits until its components have applied the change.
    ///
    /// # Errors
    /// If the root cannot be written, a component fails to apply the change in time, or `spec.components` keeps a
    /// component from resuming.
    pub async fn set_suspended(&self, client: &Client, kind: Kind, suspend: bool) -> Result<(), BoxError> {
        let name = kind.root_name().ok_or_else(|| format!("a {kind} cannot be suspended"))?;
        let patch = Patch::Merge(json!({"spec": {"suspend": suspend}}));
        let root = client.dynamic(kind.api_kind()).patch("", name, &patch).await?;
        for (component, entry) in root["spec"][overrides::FIELD].as_object().into_iter().flatten() {
            if !suspend && entry["suspend"] == true {
                let field = format!("spec.components.{component}.suspend");
                return Err(format!("{field} of the {kind} is still true; remove it with kubectl").into());
            }
        }
        let generation = root["metadata"]["generation"].as_i64().unwrap_or_default();
        let is_applied = |state: &State| {
            state.generations.get(&kind).is_some_and(|observed| *observed >= generation) && state.is_settled()
        };
        let mut state = self.0.state.subscribe();
        let state = tokio::time::timeout(APPLY_TIMEOUT, state.wait_for(is_applied)).await;
        let state =
            state.map_err(|_| format!("the change is stored but not in effect yet; see the {kind}'s status"))??;
        state.applied.values().find_map(|applied| applied.error.clone()).map_or(Ok(()), |error| Err(error.into()))
    }

    /// Computes the children of `specs` in this process.
    pub(crate) fn render(&self, specs: &[StoredSpec]) -> Vec<Application> {
        let is_parent_suspended = self.0.parent.as_ref().is_some_and(|parent| parent.spec().suspend);
        let parent = if is_parent_suspended { Parent::Suspended } else { Parent::Active };
        let roots: Vec<Root> = specs.iter().map(|spec| spec.root.clone()).collect();
        let mut applications = render_all(&roots, parent);
        for (application, spec) in applications.iter_mut().zip(specs) {
            application.apply_overrides(&spec.overrides);
        }
        add_exposures(&mut applications, &self.0.state.borrow().relay_exposures);
        applications
    }

    /// Changes the state on behalf of a component. `change` returns whether it has changed anything.
    pub(crate) fn report(&self, change: impl FnOnce(&mut State) -> bool) {
        if self.0.state.send_if_modified(change) {
            self.0.changed.notify_one();
        }
    }
}
