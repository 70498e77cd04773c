//! Integration tests of the complete API server, over TLS and in process.

#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

mod accounts;
mod audit;
mod backends;
mod blocked_tenants;
mod bodies;
mod certificates;
mod changes;
mod connections;
mod credentials;
mod documents;
mod forwarding;
#[path = "../registry/hook.rs"]
mod hook;
mod issuers;
mod list_cache;
mod manifests;
mod metrics;
mod nodes;
mod permissions;
mod rotation;
mod routes;
mod sharing;
mod streams;
mod support;
mod upstream_behavior;
