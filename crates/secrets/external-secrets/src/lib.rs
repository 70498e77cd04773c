//! The `external-secrets.io/v1` API, and the controllers that copy secrets from vaults into Kubernetes Secrets.
//!
//! The controllers run in the server and serve all tenant clusters, so a cluster needs no node for them. They ignore a
//! cluster that has its own CRDs for these kinds.
//!
//! To serve the API, pass [`crds()`] to the API server as default CRDs, call [`add_roles`] on its base objects, and give
//! [`definitions`] to the garbage collector and the namespace controller. Then call [`start`].

mod assemble;
mod controller;
mod crds;
mod failure;
mod fetch;
mod objects;
mod provider;
mod roles;
mod schedule;
mod spec;
mod store_spec;
mod target;
mod template;

pub use controller::start;
pub use crds::{crds, definitions};
pub use provider::OutboundSetting;
pub use roles::add_roles;

use address_guard::Network;
use std::time::Duration;

/// Settings and limits of the controllers.
#[derive(Clone, Debug)]
pub struct Options {
    /// Private networks that a store's server may be in. Tenants choose the servers, so any tenant can send requests
    /// into these networks.
    pub allowed_networks: Vec<Network>,
    /// Timeout of one DNS lookup or HTTP request.
    pub request_timeout: Duration,
    /// Timeout of all reads of one refresh.
    pub refresh_timeout: Duration,
    /// Maximum number of requests to one store in one refresh.
    pub max_requests: usize,
    /// Maximum size of all responses of one store in one refresh.
    pub max_response_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            allowed_networks: Vec::new(),
            request_timeout: Duration::from_secs(10),
            refresh_timeout: Duration::from_secs(60),
            max_requests: 1000,
            max_response_bytes: 4 << 20,
        }
    }
}
