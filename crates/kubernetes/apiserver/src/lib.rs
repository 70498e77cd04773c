//! An embeddable Kubernetes API server for many logical clusters: isolated Kubernetes APIs that share one process and
//! one store. Each starts with the *base layer*, a set of default objects that are served from memory.
//!
//! Start with [`ServerBuilder`]. One generic code path serves every kind from its `ResourceDefinition`. To extend it,
//! implement [`registry::Strategy`] for kind-specific write logic, or [`connect::ConnectHandler`] for a subresource
//! with its own protocol.
//!
//! # Layers
//!
//! A module imports only from the rows below its own. `cargo xtask check` enforces the order in `layers.toml`.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `server` | TLS, connections, the in-process transport, background tasks and the builder |
//! | `filters` | Applies authentication, audit, revocation, impersonation, flow control and authorization to a request |
//! | `endpoints` | HTTP handlers: resource verbs, discovery, reviews, streams, proxies and aggregation |
//! | `registry` | Semantics of create, update, apply, delete and watch, and the per-kind strategies. No HTTP |
//! | `admission` | Admission webhooks and CEL policies |
//! | `auth`, `backends` | Authenticators and authorizers; outbound connections to nodes, Services and webhooks |
//! | `storage` | Keys, encoding, version conversion, the base layer, and the read-only [`registry::Reader`] |
//! | `concurrency`, `connect`, `expressions`, `http_util`, `pki`, `routing` | Building blocks that read no API objects |
//! | `cache`, `codec`, `options`, `request` | Shared types |
//!
//! # Life of a request
//!
//! For `POST /clusters/demo/api/v1/namespaces/default/services`:
//!
//! 1. `server` terminates TLS and passes the request and the client certificate to the filter chain.
//! 2. `filters` parses the URL into a [`request::RequestInfo`], authenticates the user, starts the audit event, waits
//!    for a flow control seat and authorizes the request.
//! 3. `endpoints` resolves the logical cluster and the kind, and decodes the body.
//! 4. `registry` applies defaults, calls mutating `admission`, validates the object and calls validating `admission`.
//!    The kind's strategies run between these steps.
//! 5. `registry` builds one transaction. Strategies add to it: here, the cluster IP allocation and the quota usage.
//! 6. `storage` commits the transaction. If it conflicts with another write, the registry retries from step 4.
//! 7. `endpoints` encodes the response, and `filters` completes the audit event and compresses the body.
//!
//! Get and list requests go from `endpoints` directly to `storage`.

mod admission;
mod auth;
mod backends;
mod cache;
mod codec;
mod concurrency;
pub mod connect;
mod endpoints;
mod expressions;
mod filters;
mod http_util;
mod options;
pub mod pki;
pub mod registry;
pub mod request;
pub mod routing;
mod server;
mod storage;

pub use auth::authentication::oidc::Error as IssuerError;
pub use backends::webhook::Network;
pub use endpoints::streams;
pub use filters::audit;
pub use options::Options;
pub use request::GROUP_CONTROLLERS;
pub use server::{
    Accounts, Administration, KeyUpdates, LocalTransport, OpenError, OwnerTransport, Server, ServerBuilder,
};
