//! The whole server: over TLS and in process, one module per concern.

#![allow(clippy::unwrap_used, reason = "a test stops where something is missing")]

mod audit;
mod backends;
mod blocked_tenants;
mod bodies;
mod certificates;
mod connections;
mod credentials;
mod documents;
#[path = "../registry/hook.rs"]
mod hook;
mod issuers;
mod manifests;
mod nodes;
mod permissions;
mod routes;
mod streams;
mod support;
