//! Passes the stored roots to the components of a process that does not run the controller, such as a replica that is
//! not the leader. It writes no object.

#[cfg(test)]
mod tests;

use crate::children::LinkSpec;
use crate::objects::{self, Objects, ROOT_LABEL, root_key};
use crate::overrides::StoredSpec;
use crate::render::Application;
use crate::{Kind, Root, Runtime, flags};
use controller_runtime::{Client, ClientError};
use futures_util::future::join_all;
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet, error_chain};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Notify;

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Follower {
    pub(crate) runtime: Runtime,
    pub(crate) client: Client,
}

impl Follower {
    /// Reads the objects once, and then spawns the task that follows them.
    pub(crate) async fn start(self, tasks: &mut TaskSet) -> Result<(), ClientError> {
        let stored = objects::list(&self.client, &self.kinds()).await?;
        self.runtime.0.state.send_modify(|state| {
            for kind in self.runtime.0.declared.iter().map(Root::kind) {
                let annotation = stored.get(&root_key(kind)).and_then(flags::stored_annotation);
                state.known_flags.insert(kind, annotation.map(str::to_owned));
                state.initial_specs.extend(stored.get(&root_key(kind)).map(|root| (kind, root["spec"].clone())));
            }
        });
        // The task repeats a failure, and logs it. The API must start, so that the operator can repair the object.
        let _ = self.publish(&stored, stored_spec);
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("application settings", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (follower, shutdown) = (self.clone(), shutdown.clone());
            async move { shutdown.unless_triggered(follower.run()).await.unwrap_or(Ok(())) }
        });
        Ok(())
    }

    /// Reads the objects once, and merges the flags as the controller will.
    pub(crate) async fn load(self) -> Result<(), ClientError> {
        let stored = objects::list(&self.client, &self.kinds()).await?;
        // The controller repeats a failure, and logs it.
        let _ = self.publish(&stored, flags::merge);
        Ok(())
    }

    fn kinds(&self) -> Vec<Kind> {
        self.runtime.0.declared.iter().map(Root::kind).chain([Kind::ComponentLink]).collect()
    }

    /// Follows the objects whenever the process has no controller.
    async fn run(&self) -> Result<(), BoxError> {
        let mut state = self.runtime.0.state.subscribe();
        loop {
            state.wait_for(|state| state.controllers == 0).await?;
            let controller_started = async { state.wait_for(|state| state.controllers > 0).await.map(drop) };
            tokio::select! {
                () = self.follow() => {}
                result = controller_started => result?,
            }
        }
    }

    async fn follow(&self) {
        let (kinds, changed) = (self.kinds(), Notify::new());
        let watches: Vec<_> = kinds.iter().map(|kind| objects::watch(&self.client, *kind, &changed)).collect();
        let refresh = async {
            let mut last_logged = String::new();
            loop {
                changed.notified().await;
                while let Err(message) = self.refresh(&kinds).await.map_err(|error| error_chain(&*error)) {
                    if message != last_logged {
                        tracing::warn!(error = message, "cannot read the application objects; retrying");
                        last_logged = message;
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                last_logged.clear();
            }
        };
        let (_, ()) = tokio::join!(join_all(watches), refresh);
    }

    async fn refresh(&self, kinds: &[Kind]) -> Result<(), BoxError> {
        let stored = objects::list(&self.client, kinds).await?;
        Ok(self.publish(&stored, stored_spec)?)
    }

    /// `select_spec` receives the spec from the flags, and the stored object.
    fn publish(&self, stored: &Objects, select_spec: fn(&Value, &Value) -> Value) -> serde_json::Result<()> {
        let mut roots = Vec::new();
        for (declared, current) in self.runtime.0.declared.iter().zip(self.runtime.stored_specs()) {
            roots.push(match stored.get(&root_key(declared.kind())) {
                Some(object) => StoredSpec::from_json(declared.kind(), &select_spec(&declared.to_json(), object))?,
                // The controller restores a deleted root with its edits, so the flags must not apply meanwhile.
                None => current,
            });
        }
        let applications = self.runtime.render(&roots);
        let links = allowed_calls(&applications, stored);
        self.runtime.0.state.send_modify(|state| {
            if state.controllers == 0 {
                state.publish(applications, links, stored);
            }
        });
        Ok(())
    }
}

fn stored_spec(flags: &Value, object: &Value) -> Value {
    flags::complete(flags, &object["spec"])
}

/// Returns the calls that the roots or the operator's own ComponentLinks allow. The stored links of a root are ignored,
/// because the controller reverts each change of them.
fn allowed_calls(applications: &[Application], stored: &Objects) -> BTreeSet<LinkSpec> {
    let mut calls: BTreeSet<LinkSpec> = applications.iter().flat_map(Application::enabled_links).cloned().collect();
    for ((kind, _), object) in stored {
        let metadata = &object["metadata"];
        let is_operators_link = *kind == Kind::ComponentLink && metadata["labels"][ROOT_LABEL].is_null();
        if is_operators_link && metadata["deletionTimestamp"].is_null() {
            calls.extend(LinkSpec::deserialize(&object["spec"]).ok());
        }
    }
    calls
}
