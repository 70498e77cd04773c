//! The part of the [`Options`] that can change while the controllers run.

use crate::Options;
use api::Cluster;
use api::account::Resources;
use controller_runtime::{ObjectKey, Queue, Store};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use tokio::sync::watch;

/// The server's defaults and limits for all clusters. The fields replace those of [`Options`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// How long an empty node is kept if the `Cluster` sets no time.
    pub hold_seconds: i64,
    /// Maximum virtual CPUs of an automatically sized node.
    pub max_node_cpus: u32,
    /// Maximum memory of an automatically sized node, MiB.
    pub max_node_memory_mib: u32,
    /// Maximum disk of any node, MiB.
    pub max_node_disk_mib: u32,
    /// The default limits of an account. They must equal those of the API server.
    pub account_limits: Resources,
}

impl Defaults {
    /// Returns the values in `options`.
    pub fn of(options: &Options) -> Self {
        Self {
            hold_seconds: options.scale.hold,
            max_node_cpus: options.max_node_cpus,
            max_node_memory_mib: options.max_node_memory_mib,
            max_node_disk_mib: options.max_node_disk_mib,
            account_limits: options.account_limits,
        }
    }

    /// Returns a receiver of the values in `options`, which never change.
    pub(crate) fn fixed(options: &Options) -> watch::Receiver<Self> {
        watch::channel(Self::of(options)).1
    }

    /// Returns `options` with these values.
    pub(crate) fn apply_to(self, options: &Options) -> Options {
        let mut options = options.clone();
        options.scale.hold = self.hold_seconds;
        options.max_node_cpus = self.max_node_cpus;
        options.max_node_memory_mib = self.max_node_memory_mib;
        options.max_node_disk_mib = self.max_node_disk_mib;
        options.account_limits = self.account_limits;
        options
    }
}

/// Enqueues the Clusters that a change of the defaults can affect.
#[derive(Clone)]
pub(crate) struct Requeuer {
    pub(crate) defaults: watch::Receiver<Defaults>,
    pub(crate) clusters: Store<Cluster>,
    pub(crate) lifecycle: Queue<ObjectKey>,
    pub(crate) scaler: Queue<ObjectKey>,
}

impl Requeuer {
    pub(crate) fn spawn(self, tasks: &mut TaskSet) {
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("cluster defaults", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (requeuer, shutdown) = (self.clone(), shutdown.clone());
            async move {
                shutdown.unless_triggered(requeuer.run()).await;
                Ok(())
            }
        });
    }

    async fn run(mut self) {
        while self.defaults.changed().await.is_ok() {
            for (key, cluster) in self.clusters.all() {
                if cluster.spec.nodes.disk_mi_b.is_some() {
                    self.lifecycle.add(key.clone());
                }
                // The scaler has never had work in a cluster without this field.
                if cluster.status.nodes.is_some() {
                    self.scaler.add(key);
                }
            }
        }
    }
}
