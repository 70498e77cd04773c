//! The end-to-end tests, a module a story. `cargo xtask e2e [filter]` runs them.

mod applying;
mod bad_input;
mod clients;
mod cluster_settings;
mod confinement;
mod crashes;
mod custom;
mod database;
mod debugging;
mod draining;
mod finished_pods;
mod idunn;
mod images;
mod in_cluster;
mod installed;
mod isolation;
mod kernel;
mod network;
mod proxies;
mod scaling;
mod stateful;
mod story;
mod systemd;
mod upgrade;
mod volumes;
mod workloads;

use anyhow::Result;
use e2e::{Artifacts, Stage};

/// A web server that serves its ConfigMap, behind a Service.
const WEB: &str = include_str!("manifests/web.yaml");

/// A stage of a test's own.
fn stage() -> Result<Stage> {
    Stage::set(Artifacts::from_environment()?, &[])
}
