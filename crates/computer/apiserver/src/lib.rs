//! An embeddable Kubernetes API server for many logical clusters.
//!
//! One generic path serves every kind from its `ResourceDefinition`; there is no handler per
//! resource. A request goes: parse ([`request`]), authenticate, authorize, then either a
//! [`connect`] handler (log, exec, token ...) or the [`registry`] (everything else).

mod administration;
mod admission;
pub mod audit;
mod authentication;
mod authorization;
mod backends;
mod beside;
mod bodies;
mod builder;
pub mod connect;
mod connections;
mod discovery;
mod expiry;
mod expressions;
mod flow;
mod idle;
mod keyed_mutex;
mod linger;
mod local;
mod metrics;
mod nodes;
mod options;
mod paths;
pub mod pki;
pub mod registry;
pub mod request;
mod respond;
mod reviews;
mod server;
mod service;
pub mod streams;
mod tls;
mod token_request;
mod webhook;

pub use administration::Administration;
pub use authentication::oidc::Error as IssuerError;
pub use builder::{OpenError, ServerBuilder};
pub use local::LocalTransport;
pub use options::Options;
pub use server::Server;
pub use webhook::{Network, NotANetwork};

/// Group of the controllers in this process: with `system:masters` they read every cluster at
/// once. No credential from the network is in it.
pub const GROUP_CONTROLLERS: &str = "system:socialweb:controllers";
