//! The settings that can change while the controllers run.

use crate::Options;
use api::Cluster;
use api::account::Resources;
use api::scaling::Scaling;
use controller_runtime::{ObjectKey, Queue, Store};
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use tokio::sync::watch;

/// The server's defaults and limits for all clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// The settings of nodes. They replace [`Options::scaling`].
    pub scaling: Scaling,
    /// The default limits of an account. They must equal those of the API server.
    pub account_limits: Resources,
}

impl Defaults {
    /// Returns a receiver of values that never change.
    #[cfg(test)]
    pub(crate) fn fixed(options: &Options) -> watch::Receiver<Self> {
        watch::channel(Self { scaling: options.scaling, account_limits: Resources::DEFAULT_LIMITS }).1
    }

    /// Returns `options` with these values.
    pub(crate) fn apply_to(self, options: &Options) -> Options {
        Options { scaling: self.scaling, ..options.clone() }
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
