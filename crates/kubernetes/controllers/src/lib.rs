//! The standard Kubernetes controllers. Each serves all logical clusters, and consists of a pure decision function over
//! the informer caches and a reconciler that applies the result.
//!
//! A logical cluster is one of the many isolated Kubernetes clusters that a single API server hosts.

mod autoscaler;
mod bound_kinds;
mod cluster_roles;
mod compact;
mod context;
mod cronjob;
mod custom_resources;
mod daemonset;
mod deferrals;
mod deletion;
mod deployment;
mod disruption;
mod endpoints;
mod event;
mod garbage;
mod history;
mod job;
mod label_index;
mod meta;
mod namespaces;
mod node_lifecycle;
mod pod_control;
mod pods;
mod quotas;
mod replicaset;
mod scale;
mod scheduler;
mod secrets;
mod service_accounts;
mod sleep;
mod statefulset;
mod stored_messages;
mod template;
mod volumes;

pub use context::{Options, ReadinessGate};

use context::Context;

use controller_runtime::{Client, Informers};
use runtime::TaskSet;
use sleep::SleepingClusters;
use std::sync::Arc;

/// Starts all controllers. They stop when `tasks` shuts down.
///
/// `client` must be allowed to list, watch and write in every logical cluster. The caller starts `informers` after all
/// components have registered theirs.
pub fn run(client: &Client, informers: &Arc<Informers>, options: Options, tasks: &mut TaskSet) {
    let sleeping = match options.wake_timeout {
        Some(wake_timeout) => SleepingClusters::new(informers.of(), wake_timeout),
        None => SleepingClusters::default(),
    };
    let context = Context { client: client.clone(), informers: informers.clone(), options };
    // Start the garbage collector first, because it configures which fields the shared informer caches drop.
    garbage::start(&context, tasks);
    custom_resources::start(&context, tasks);
    namespaces::start(&context, tasks);
    service_accounts::start(&context, tasks);
    secrets::start(&context, tasks);
    cluster_roles::start(&context, tasks);
    quotas::start(&context, tasks);
    replicaset::start(&context, tasks);
    deployment::start(&context, tasks);
    daemonset::start(&context, tasks);
    statefulset::start(&context, &sleeping, tasks);
    job::start(&context, &sleeping, tasks);
    cronjob::start(&context, tasks);
    disruption::start(&context, tasks);
    volumes::start(&context, tasks);
    autoscaler::start(&context, tasks);
    let (informers, options) = (&context.informers, &context.options);
    let recorder = context.recorder("default-scheduler", tasks);
    scheduler::spawn(&context.client, informers, recorder, options.scheduler, &sleeping, tasks);
    let recorder = context.recorder("node-controller", tasks);
    node_lifecycle::spawn(&context.client, informers, recorder, options.node_lifecycle, tasks);
    endpoints::spawn(&context.client, informers, options.endpoints, tasks);
}
