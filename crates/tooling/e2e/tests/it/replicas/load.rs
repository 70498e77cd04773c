//! A writer and a watcher of one cluster's ConfigMaps, which keep changing from one replica to the next.

use super::fleet::{REQUEST_TIMEOUT, with_timeout};
use anyhow::{Context, Result, ensure};
use controller_runtime::Client;
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use http_body_util::BodyExt as _;
use parking_lot::{Mutex, MutexGuard};
use runtime::Shutdown;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SELECTOR: &str = "labelSelector=load";
const PAUSE: Duration = Duration::from_millis(100);

/// The resource version and the name of a ConfigMap.
type Version = (u64, String);

#[derive(Default)]
struct History {
    acknowledged: Vec<Version>,
    /// In the order of arrival.
    watched: Vec<Version>,
    unexpected_events: Vec<Value>,
}

#[derive(Clone)]
struct Shared {
    clients: Vec<Client>,
    history: Arc<Mutex<History>>,
}

/// Dropping it stops both tasks.
pub(super) struct Load {
    shared: Shared,
    stop_writer: Shutdown,
    stop_watcher: Shutdown,
}

impl Load {
    /// `clients` has one client for each replica.
    pub(super) fn start(clients: Vec<Client>) -> Self {
        let shared = Shared { clients, history: Arc::default() };
        let (stop_writer, stop_watcher) = (Shutdown::new(), Shutdown::new());
        block_on(async {
            let (stop, writer) = (stop_writer.clone(), shared.clone());
            runtime::spawn(async move { stop.unless_triggered(writer.write()).await });
            let (stop, watcher) = (stop_watcher.clone(), shared.clone());
            runtime::spawn(async move { stop.unless_triggered(watcher.watch()).await });
        });
        Self { shared, stop_writer, stop_watcher }
    }

    /// Waits for further writes and their watch events.
    pub(super) fn wait_for_progress(&self) -> Result<()> {
        let target = self.shared.history().acknowledged.len() + self.shared.clients.len();
        until("writes and watch events", WAIT_TIMEOUT, || {
            let history = self.shared.history();
            ensure!(history.unexpected_events.is_empty(), "a watch failed: {:?}", history.unexpected_events);
            Ok(history.acknowledged.get(target).is_some_and(|written| history.watched.last() >= Some(written)))
        })
    }

    /// Checks that every acknowledged write is stored, and that the watcher saw every stored one, once and in order.
    pub(super) fn verify(self) -> Result<()> {
        self.stop_writer.trigger();
        let (acknowledged, mut stored) = (self.shared.history().acknowledged.clone(), Vec::new());
        // A write that was not acknowledged may still take effect, so list again until the two agree.
        let agreement = until("the watcher to see exactly the stored objects", WAIT_TIMEOUT, || {
            let path = format!("{CONFIG_MAPS}?{SELECTOR}");
            let request = self.shared.clients[0].get_json::<Value>(&path);
            let list = block_on(async { timeout(WAIT_TIMEOUT, request).await })??;
            stored = list["items"].as_array().into_iter().flatten().map(version).collect();
            stored.sort();
            Ok(self.shared.history().watched == stored)
        });
        agreement.with_context(|| format!("stored: {stored:?}\nwatched: {:?}", self.shared.history().watched))?;
        let lost: Vec<_> = acknowledged.iter().filter(|written| !stored.contains(written)).collect();
        ensure!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
        println!("{} acknowledged writes, {} stored and watched", acknowledged.len(), stored.len());
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop_writer.trigger();
        self.stop_watcher.trigger();
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    async fn write(&self) {
        for (number, client) in self.clients.iter().cycle().enumerate() {
            let object = json!({"metadata": {"name": format!("write-{number}"), "labels": {"load": ""}}});
            if let Some(created) = with_timeout(client.post_json(CONFIG_MAPS, &object)).await {
                self.history().acknowledged.push(version(&created));
            }
            sleep(PAUSE).await;
        }
    }

    /// Never lists again: each watch resumes after the last event, so a gap would remain.
    async fn watch(&self) {
        for client in self.clients.iter().cycle() {
            let _ = timeout(REQUEST_TIMEOUT, self.watch_once(client)).await;
            sleep(PAUSE).await;
        }
    }

    async fn watch_once(&self, client: &Client) -> Option<()> {
        // Version 1 precedes the creation of the cluster.
        let after = self.history().watched.last().map_or(1, |(version, _)| *version);
        let path = format!("{CONFIG_MAPS}?{SELECTOR}&watch=true&resourceVersion={after}");
        let response = client.raw(http::Method::GET, &path, "application/json", Default::default()).await.ok()?;
        let (mut body, mut buffer) = (response.status().is_success().then(|| response.into_body())?, Vec::new());
        loop {
            buffer.extend(body.frame().await?.ok()?.into_data().ok()?);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let event: Value = serde_json::from_slice(buffer.drain(..=end).as_slice()).ok()?;
                if event["type"] == "ADDED" {
                    self.history().watched.push(version(&event["object"]));
                } else if event["object"]["code"].as_u64().is_none_or(|code| code < 500) {
                    self.history().unexpected_events.push(event);
                }
            }
        }
    }
}

fn version(object: &Value) -> Version {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    (field("resourceVersion").parse().unwrap_or_default(), field("name").to_owned())
}
