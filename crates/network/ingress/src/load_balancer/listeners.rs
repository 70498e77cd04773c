//! Keeps a port open for each assignment in the Cluster objects. Every replica opens the ports of all clusters.

use super::forwarder::Forwarder;
use super::ports::PortIndex;
use crate::context::Context;
use controller_runtime::Queue;
use parking_lot::Mutex;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How often a port that another program uses is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Listeners {
    context: Arc<Context>,
    pub(super) index: Mutex<PortIndex>,
    forwarders: Mutex<BTreeMap<u16, Forwarder>>,
    /// The ports whose forwarder may differ from the index.
    changed_ports: Mutex<BTreeSet<u16>>,
    changed: Notify,
}

impl Listeners {
    /// Starts to follow the Cluster objects. The clusters that record the same port are added to `queue`.
    pub(super) fn start(
        context: Arc<Context>,
        index: PortIndex,
        queue: Queue<Arc<str>>,
        tasks: &mut TaskSet,
    ) -> Arc<Self> {
        let listeners = Arc::new(Self {
            context: context.clone(),
            index: Mutex::new(index),
            forwarders: Mutex::default(),
            changed_ports: Mutex::default(),
            changed: Notify::new(),
        });
        let watcher = listeners.clone();
        context.directory.store().on_change(move |change| {
            let mut index = watcher.index.lock();
            let ports = index.update(change.before.as_deref(), change.after.as_deref());
            for target in ports.iter().flat_map(|port| index.rivals(*port)) {
                queue.add(target.service.cluster.clone());
            }
            if !ports.is_empty() {
                watcher.changed_ports.lock().extend(ports);
                watcher.changed.notify_one();
            }
        });
        let follower = listeners.clone();
        tasks.spawn("load balancer ports", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let follower = follower.clone();
            async move {
                follower.context.shutdown.unless_triggered(follower.follow()).await;
                Ok(())
            }
        });
        listeners
    }

    async fn follow(&self) {
        self.context.synced().await;
        let mut failed = BTreeSet::new();
        loop {
            let previously_failed = std::mem::take(&mut failed);
            let changed = std::mem::take(&mut *self.changed_ports.lock());
            for &port in changed.union(&previously_failed) {
                if let Err(error) = self.apply(port) {
                    if !previously_failed.contains(&port) {
                        tracing::warn!(port, %error, "cannot listen on the port of a LoadBalancer; retrying");
                    }
                    failed.insert(port);
                }
            }
            tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if !failed.is_empty() => {}
            }
        }
    }

    /// Opens or closes a port, so that it matches the index.
    pub(super) fn apply(&self, port: u16) -> io::Result<()> {
        let mut forwarders = self.forwarders.lock();
        let target = self.index.lock().target(port).cloned();
        if forwarders.get(&port).map(Forwarder::target) != target.as_ref() {
            forwarders.remove(&port);
            if let Some(target) = target {
                forwarders.insert(port, Forwarder::start(self.context.clone(), port, target)?);
            }
        }
        Ok(())
    }
}
