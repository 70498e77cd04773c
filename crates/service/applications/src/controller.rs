//! Stores the roots of a process and their children, passes them to the running components, and writes their status.
//!
//! The components receive the specs that the controller has written. An edit of a child is therefore reverted without
//! ever taking effect.

use crate::children::LinkSpec;
use crate::links::LinkDenied;
use crate::objects::{self, Key, Objects, ROOT_LABEL, root_key};
use crate::overrides::StoredSpec;
use crate::render::{Application, Child};
use crate::{Kind, Root, Runtime, flags, status};
use controller_runtime::{Client, ClientError, EventOptions, EventRecorder, EventType, NewEvent};
use futures_util::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use runtime::{Backoff, BackoffOptions, BoxError, TaskPolicy, TaskSet, error_chain};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The pause after each pass. It merges bursts of changes, and limits the rate of a conflict with another writer.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

pub(crate) struct Controller {
    runtime: Runtime,
    client: Client,
    events: EventRecorder,
    /// The spec of each child when this controller last wrote or accepted it.
    known_specs: BTreeMap<Key, Value>,
    /// The annotation with the flags that each root has been stored with.
    annotations: BTreeMap<Kind, String>,
    /// The denied calls that already have an Event.
    reported_denials: BTreeSet<LinkSpec>,
    /// The first write of the current pass that failed. The pass continues, so that the components get their settings.
    failure: Option<ClientError>,
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.runtime.0.state.send_modify(|state| state.controllers -= 1);
    }
}

impl Controller {
    /// Applies the objects once, and then spawns the tasks that keep them reconciled.
    pub(crate) async fn start(runtime: Runtime, client: Client, tasks: &mut TaskSet) {
        runtime.0.state.send_modify(|state| state.controllers += 1);
        let mut controller = Self {
            events: EventRecorder::start(&client, "application-controller", EventOptions::default(), tasks),
            runtime: runtime.clone(),
            client: client.clone(),
            known_specs: BTreeMap::new(),
            annotations: BTreeMap::new(),
            reported_denials: BTreeSet::new(),
            failure: None,
        };
        // The first pass of the task repeats a failure, and logs it.
        let _ = controller.apply().await;
        let (controller, shutdown) = (Arc::new(Mutex::new(controller)), tasks.shutdown().clone());
        tasks.spawn("applications", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (controller, runtime, client, shutdown) =
                (controller.clone(), runtime.clone(), client.clone(), shutdown.clone());
            async move {
                let watches = join_all(Kind::ALL.map(|kind| objects::watch(&client, kind, &runtime.0.changed)));
                let mut controller = controller.lock().await;
                let run = async { tokio::join!(watches, watch_parent(&runtime), controller.run()) };
                shutdown.unless_triggered(run).await;
                Ok(())
            }
        });
    }

    async fn run(&mut self) {
        let mut backoff = Backoff::new(BackoffOptions { max: MAX_RETRY_DELAY, ..BackoffOptions::default() });
        let (runtime, mut last_logged) = (self.runtime.clone(), String::new());
        loop {
            let result = self.reconcile().await;
            tokio::time::sleep(PASS_INTERVAL).await;
            let Err(error) = result else {
                backoff.reset();
                last_logged.clear();
                runtime.0.changed.notified().await;
                continue;
            };
            let (message, api_error) = (error_chain(&*error), error.downcast_ref::<ClientError>());
            let is_race = api_error.is_some_and(|error| error.is_conflict() || error.is_not_found());
            if !is_race && message != last_logged {
                tracing::warn!(error = message, "cannot update the application objects; retrying");
                last_logged = message;
            }
            let _ = tokio::time::timeout(backoff.next_delay(), runtime.0.changed.notified()).await;
        }
    }

    async fn reconcile(&mut self) -> Result<(), BoxError> {
        let stored = self.apply().await?;
        self.report(&stored).await;
        self.failure.take().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Writes the roots and their children, and passes them to the components. Returns the stored objects.
    async fn apply(&mut self) -> Result<Objects, BoxError> {
        self.failure = None;
        let runtime = self.runtime.clone();
        let mut stored = objects::list(&self.client, &Kind::ALL).await?;
        let roots = self.apply_roots(&runtime.0.declared, &mut stored).await?;
        let applications = runtime.render(&roots);
        let links = self.apply_children(&applications, &mut stored).await;
        runtime.0.state.send_modify(|state| state.publish(applications, links, &stored));
        Ok(stored)
    }

    /// Returns the spec that a root must have, and its annotation. The flags are merged until it has been stored once.
    fn desired_root(&self, declared: &Root, current: &StoredSpec, stored: Option<&Value>) -> (Value, String) {
        let (kind, from_flags) = (declared.kind(), declared.to_json());
        let own_annotation = || flags::annotation(&from_flags, stored.unwrap_or(&Value::Null));
        let applied_annotation = self.annotations.get(&kind).cloned();
        let Some(object) = stored else {
            // The process still runs the role, so a deleted root returns with its edits.
            return (current.to_json(), applied_annotation.unwrap_or_else(own_annotation));
        };
        let known_flags = self.runtime.0.state.borrow().known_flags.get(&kind).cloned();
        let newer_annotation = || flags::newer_annotation(&from_flags, known_flags?.as_deref(), object);
        match applied_annotation.or_else(newer_annotation) {
            Some(annotation) => (flags::complete(&from_flags, &object["spec"]), annotation),
            None => {
                let mut spec = flags::merge(&from_flags, object);
                if let Some(initial) = self.runtime.0.state.borrow().initial_specs.get(&kind) {
                    flags::keep_later_edits(&mut spec, initial, &object["spec"]);
                }
                // The profile has no edits, and its addresses differ between replicas.
                for field in flags::overridden(&spec, &object["spec"]).into_iter().filter(|field| *field != "profile") {
                    let replaced = &object["spec"][field];
                    tracing::warn!("changed flags replace the stored spec.{field} of the {kind}, which was {replaced}");
                }
                (spec, own_annotation())
            }
        }
    }

    /// Stores the roots, and returns them.
    async fn apply_roots(&mut self, declared: &[Root], stored: &mut Objects) -> Result<Vec<StoredSpec>, BoxError> {
        let (mut roots, mut writes) = (Vec::new(), Vec::new());
        for (root, current) in declared.iter().zip(self.runtime.stored_specs()) {
            let key = root_key(root.kind());
            let (spec, annotation) = self.desired_root(root, &current, stored.get(&key));
            roots.push(StoredSpec::from_json(root.kind(), &spec)?);
            let mut object = objects::with_spec(&key, stored.get(&key), spec);
            object["metadata"]["annotations"][flags::ANNOTATION] = json!(annotation);
            writes.push((key, object));
        }
        for (root, (key, result)) in declared.iter().zip(self.write_all(writes, stored).await) {
            let Some(object) = result else { continue };
            let annotation = flags::stored_annotation(&object).unwrap_or_default().to_owned();
            let is_first = self.annotations.insert(key.0, annotation.clone()).is_none();
            if is_first {
                if annotation == flags::annotation(&root.to_json(), &object) {
                    self.runtime.0.state.send_modify(|state| drop(state.known_flags.insert(key.0, Some(annotation))));
                }
                for field in flags::overridden(&root.to_json(), &object["spec"]) {
                    tracing::warn!("the edited spec.{field} of the {} overrides the flags", key.0);
                }
            }
            if stored.insert(key.clone(), object).is_none() && !is_first {
                let message = "Recreated the deleted object, because the server still runs this role".to_owned();
                self.record(key.0, stored, "RootRestored", message);
            }
        }
        Ok(roots)
    }

    /// Creates, restores and prunes the children. Returns the calls that are allowed afterwards.
    async fn apply_children(&mut self, applications: &[Application], stored: &mut Objects) -> BTreeSet<LinkSpec> {
        let (mut desired, mut writes) = (BTreeMap::new(), Vec::new());
        for application in applications {
            let root = root_key(application.root.kind());
            for Child { kind, name, spec } in application.children() {
                let key = (kind, name);
                let mut object = objects::with_spec(&key, stored.get(&key), spec.clone());
                objects::set_owner(&mut object, &root, stored.get(&root));
                desired.insert(key.clone(), (root.0, spec));
                writes.push((key, object));
            }
        }
        let mut unstored_links = Vec::new();
        for (key, result) in self.write_all(writes, stored).await {
            let ((root, spec), (kind, name)) = (&desired[&key], &key);
            let Some(object) = result else {
                // A link that could never be written, as on a full disk, has not been removed by the operator.
                if *kind == Kind::ComponentLink && !self.known_specs.contains_key(&key) {
                    unstored_links.push(spec);
                }
                continue;
            };
            let known = self.known_specs.insert(key.clone(), object["spec"].clone());
            let message = match (known, stored.insert(key.clone(), object)) {
                (Some(_), None) => format!("Recreated the deleted {kind} {name}"),
                (Some(known), Some(before)) if known != before["spec"] => {
                    format!("Reverted an edit of the {kind} {name}; edit the {root} instead")
                }
                _ => continue,
            };
            self.record(*root, stored, "ChildRestored", message);
        }
        self.prune(|key| desired.contains_key(key), stored).await;

        let links = stored.iter().filter(|(key, object)| {
            key.0 == Kind::ComponentLink
                && (desired.contains_key(key) || object["metadata"]["deletionTimestamp"].is_null())
        });
        let specs = links.map(|(_, link)| &link["spec"]).chain(unstored_links);
        specs.filter_map(|spec| LinkSpec::deserialize(spec).ok()).collect()
    }

    /// Deletes the children that no root renders. The operator's own ComponentLinks have no root, and remain.
    async fn prune(&mut self, is_desired: impl Fn(&Key) -> bool, stored: &mut Objects) {
        let is_obsolete = |key: &Key, object: &Value| {
            let has_root = key.0 != Kind::ComponentLink || object["metadata"]["labels"][ROOT_LABEL].is_string();
            !key.0.is_root() && has_root && !is_desired(key)
        };
        let obsolete: Vec<(Key, Value)> = stored.extract_if(.., |key, object| is_obsolete(key, object)).collect();
        self.known_specs.retain(|key, _| is_desired(key));
        let deletions: Vec<_> = obsolete.iter().map(|(key, _)| objects::delete(&self.client, key)).collect();
        for result in join_all(deletions).await {
            self.check(result);
        }
    }

    /// Writes objects concurrently, so that they share a commit. The result of a failed write is `None`.
    async fn write_all(&mut self, writes: Vec<(Key, Value)>, stored: &Objects) -> Vec<(Key, Option<Value>)> {
        let client = &self.client;
        let write = |(key, object): (Key, Value)| async move {
            let result = objects::write(client, &key, stored.get(&key), object).await;
            (key, result)
        };
        let results = join_all(writes.into_iter().map(write).collect::<Vec<_>>()).await;
        results.into_iter().map(|(key, result)| (key, self.check(result))).collect()
    }

    /// Returns the result of a write, or remembers its failure.
    fn check<T>(&mut self, result: Result<T, ClientError>) -> Option<T> {
        result.map_err(|error| self.failure = self.failure.take().or(Some(error))).ok()
    }

    /// Writes the status of every object, and an Event for each new denial.
    async fn report(&mut self, stored: &Objects) {
        let state = self.runtime.0.state.borrow().clone();
        for link in state.denied.difference(&self.reported_denials) {
            for application in state.applications.iter().filter(|application| application.links.contains(link)) {
                let message = format!("Denied a call: {}", LinkDenied(link.clone()));
                self.record(application.root.kind(), stored, "LinkDenied", message);
            }
        }
        self.reported_denials.clone_from(&state.denied);
        // The status must not claim a setting before it is in effect. The component's report starts another pass.
        if !state.is_settled() {
            return;
        }
        if let Some(parent) = &self.runtime.0.parent {
            parent.report_health(status::overall_health(&state));
        }
        let (now, mut writes) = (Timestamp::now(), Vec::new());
        for (key, object) in stored {
            if let Some(status) = status::compute(&state, key.0, &key.1, object, now)
                && status != object["status"]
            {
                let mut object = object.clone();
                object["status"] = status;
                writes.push(objects::write_status(&self.client, key, object));
            }
        }
        for result in join_all(writes).await {
            self.check(result);
        }
    }

    /// Records a warning Event about a root.
    fn record(&self, kind: Kind, stored: &Objects, reason: &str, message: String) {
        let key = root_key(kind);
        let about = ObjectReference {
            api_version: Some(kind.api_kind().api_version()),
            kind: Some(kind.to_string()),
            uid: stored.get(&key).and_then(|root| root["metadata"]["uid"].as_str()).map(str::to_owned),
            name: Some(key.1),
            ..ObjectReference::default()
        };
        let (cluster, type_) = (self.client.cluster_name().clone(), EventType::Warning);
        self.events.record(NewEvent { cluster, about, type_, reason: reason.into(), message, at: Timestamp::now() });
    }
}

/// Wakes the controller when the spec of the parent Component may have changed.
async fn watch_parent(runtime: &Runtime) {
    let Some(parent) = &runtime.0.parent else { return };
    let mut state = parent.runtime.0.state.subscribe();
    loop {
        let revision = state.borrow().revision;
        runtime.0.changed.notify_one();
        if state.wait_for(|state| state.revision != revision).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
