//! A Kubernetes control plane that runs inside your process: an API server, its storage and the standard controllers,
//! without nodes.
//!
//! - [`Builder`] selects the storage, the TLS listener, and your kinds and controllers.
//! - [`Spec`] defines a kind from a Rust type, and [`Object`] is an object of that kind.
//! - [`Controller`] calls your function whenever an object changes.
//! - [`ControlPlane`] provides an in-process [`Client`] and kubeconfigs, and shuts everything down.
//!
//! The crate needs a Tokio runtime with I/O and timers enabled, and logs through `tracing`. The guide is
//! `docs/guides/embedding.md`.
//!
//! # Example
//!
//! ```no_run
#![doc = include_str!("../examples/greetings.rs")]
//! ```

mod builder;
mod controller;
mod error;
mod kubeconfig;
mod object;
mod plane;
mod registration;
mod schema;
mod storage;

pub use builder::Builder;
pub use controller::Controller;
pub use error::Error;
pub use object::{Object, Spec};
pub use plane::ControlPlane;

pub use apimachinery::status::ApiError;
pub use controller_runtime::{
    Action, ApiKind, ApiResource, BoxError, Client, ClientError, DeleteOptions, ListOptions, Patch, Propagation,
};
/// The Rust types of the built-in kinds, in the version that [`Client`] accepts.
pub use k8s_openapi;
pub use k8s_openapi::{ClusterResourceScope as ClusterScoped, NamespaceResourceScope as Namespaced};
