//! The end-to-end tests, one module per scenario. Run them with `cargo xtask e2e [filter]`.
#![allow(clippy::unwrap_used, reason = "clippy does not recognise the helpers of tests as test code")]

mod account_registry;
mod accounts;
mod api_sharing;
mod applications;
mod applying;
mod arm64;
mod atproto_interop;
mod autoscaling;
mod bad_input;
mod bidding;
mod caddy;
mod certificates;
mod ci_runners;
mod client;
mod clients;
mod clock;
mod cloud_init;
mod cloud_nodes;
mod cloud_suite;
mod cluster_link;
mod cluster_settings;
mod commands;
mod config_file;
mod confinement;
mod console;
mod console_apps;
mod console_pages;
mod copies;
mod crashes;
mod custom_resources;
mod daily_use;
mod database;
mod debugging;
mod deploy;
mod dev;
mod doctor;
mod downloads;
mod draining;
mod embedding;
mod encryption;
mod external_secrets;
mod finished_pods;
mod floods;
mod frozen_server;
mod gateway;
mod hibernation;
mod http_listeners;
mod http_routes;
mod idunn;
mod images;
mod in_cluster;
mod in_process;
mod ingress;
mod ingress_classes;
mod installed;
mod isolation;
mod issuers;
mod kernel;
mod kubelet;
mod kvm;
mod lifecycle;
mod market_guest;
mod market_hosts;
mod market_peer;
mod market_protocol;
mod metrics;
mod network;
mod network_rules;
mod node_system;
mod oidc_proxy;
mod openbao;
mod operator_console;
mod own_market;
mod pipelines;
mod pod_features;
mod preemption;
mod private_clusters;
mod proxies;
mod real_dumbpipe;
mod remote_cli;
mod rental;
mod renting;
mod replicas;
mod rotation;
mod scaling;
mod secrets;
mod service;
mod shared_port;
mod sign_in;
mod simulated_nodes;
mod sizing;
mod sleep;
mod slow_readers;
mod snapshots;
mod soak;
mod stateful;
mod status_validation;
mod stores;
mod strangers;
mod stream_protocols;
mod systemd;
mod tenant_domains;
mod tenants;
mod tutorials;
mod upgrade;
mod versions;
mod volume_growth;
mod volumes;
mod workloads;
mod workspaces;

use anyhow::Result;
use e2e::{Artifacts, TestEnv};

/// A web server that serves its ConfigMap, behind a Service.
const WEB: &str = include_str!("manifests/web.yaml");

/// Flags for `cluster create` that release an idle node after three seconds, so that a test soon reaches zero nodes.
const FAST_SCALE_DOWN: &[&str] = &["--hold", "3"];

/// Starts a server with default flags for one test.
fn test_env() -> Result<TestEnv> {
    TestEnv::new(Artifacts::from_environment()?, &[])
}
