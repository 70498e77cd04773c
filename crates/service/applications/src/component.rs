//! The interface between a running part of the process and its Component object.

use crate::children::{ComponentSpec, LinkSpec};
use crate::links::{Link, LinkedVault};
use crate::process::Applied;
use crate::{Runtime, names};
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet, error_chain};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use vault::Vault;

/// The state of a component, as it reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// It is not ready yet.
    Starting,
    /// It works.
    Running,
    /// It cannot do its work, for the given reason.
    Degraded(String),
}

/// Gives a component its settings and links, and takes its reports.
#[derive(Clone)]
pub struct ComponentHandle {
    pub(crate) runtime: Runtime,
    pub(crate) name: Arc<str>,
}

impl ComponentHandle {
    /// Returns the current spec.
    pub fn spec(&self) -> ComponentSpec {
        self.runtime.0.state.borrow().component(&self.name).cloned().expect("the profile is fixed while a process runs")
    }

    /// Returns the name of the Component.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the current spec if each task that [follows](Self::follow) it has tried to apply it.
    pub fn applied_spec(&self) -> Option<ComponentSpec> {
        let state = self.runtime.0.state.borrow();
        let mut tasks = state.applied.iter().filter(|((name, _), _)| *name == self.name);
        if tasks.any(|(_, applied)| applied.revision != state.revision) {
            return None;
        }
        state.component(&self.name).cloned()
    }

    /// Whether the root's `spec.components` has an entry for this Component.
    pub fn is_overridden(&self) -> bool {
        let state = self.runtime.0.state.borrow();
        state.applications.iter().any(|application| application.overrides.components.contains_key(self.name()))
    }

    /// Returns the name and requested address of each of the component's Exposures that has one.
    pub fn listeners(&self) -> Vec<(String, SocketAddr)> {
        let state = self.runtime.0.state.borrow();
        let exposures = state.applications.iter().flat_map(|application| application.exposures_of(&self.name));
        let listeners = exposures.filter_map(|(name, spec)| Some((name.clone(), spec.listen.as_ref()?.parse().ok()?)));
        let mut listeners: Vec<(String, SocketAddr)> = listeners.collect();
        // `ingress-10` follows `ingress-9`.
        listeners.sort_by_key(|(name, _)| name.len());
        listeners
    }

    /// Publishes the address that the listener of an Exposure has bound.
    pub fn report_address(&self, exposure: &str, address: impl ToString) {
        self.runtime.report_address(exposure, address);
    }

    /// Publishes the component's health. A component that never calls this is running once startup has finished.
    pub fn report_health(&self, health: Health) {
        self.runtime.report(|state| state.health.insert(self.name.to_string(), health.clone()) != Some(health));
    }

    /// Returns the check for calls from this component to `callee`.
    pub fn link_to(&self, callee: &str) -> Link {
        Link { runtime: self.runtime.clone(), spec: LinkSpec::new(&self.name, callee) }
    }

    /// Wraps the process's vault, so that each of this component's calls needs a ComponentLink.
    ///
    /// Calls before [`Runtime::finish_startup`] are exempt. Otherwise a disabled link would keep the process from
    /// starting, and the operator could not enable it again.
    pub fn vault(&self, inner: Arc<dyn Vault>) -> Arc<dyn Vault> {
        Arc::new(LinkedVault { link: self.link_to(names::VAULT), inner })
    }

    /// Calls `apply` with the spec now, and again after each change to the process's roots or ComponentLinks. A
    /// failure appears in the Component's status, and is retried.
    pub fn follow<F>(&self, tasks: &mut TaskSet, apply: impl Fn(ComponentSpec) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let progress = Arc::new(Progress::register(self));
        let (component, apply, shutdown) = (self.clone(), Arc::new(apply), tasks.shutdown().clone());
        tasks.spawn(format!("component {}", self.name), TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (component, progress, apply) = (component.clone(), progress.clone(), apply.clone());
            let apply_changes = async move {
                let mut state = component.runtime.0.state.subscribe();
                loop {
                    let revision = state.borrow().revision;
                    let result = apply(component.spec()).await;
                    let error = result.as_ref().err().map(|error| error_chain(&**error));
                    progress.report(Applied { revision, error });
                    result?;
                    state.wait_for(|state| state.revision != revision).await?;
                }
            };
            let shutdown = shutdown.clone();
            async move { shutdown.unless_triggered(apply_changes).await.unwrap_or(Ok(())) }
        });
    }
}

/// The entry of one task in `State::applied`. It is removed on drop, because the status waits for every entry.
struct Progress {
    runtime: Runtime,
    key: (Arc<str>, u64),
}

impl Progress {
    fn register(component: &ComponentHandle) -> Self {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let key = (component.name.clone(), NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
        let progress = Self { runtime: component.runtime.clone(), key };
        progress.report(Applied::default());
        progress
    }

    fn report(&self, applied: Applied) {
        self.runtime.report(|state| state.applied.insert(self.key.clone(), applied.clone()) != Some(applied));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.runtime.report(|state| state.applied.remove(&self.key).is_some());
    }
}
