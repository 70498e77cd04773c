//! The Kubernetes object model, without I/O: definitions, schemas, selectors, patches, tables,
//! errors, and the built-in kinds.
//!
//! [`builtin`] depends on the other modules, which are generic and never import it.

pub mod admission_rules;
pub mod auth;
pub mod builtin;
pub mod definition;
pub mod managed;
pub mod openapi;
pub mod parse;
pub mod patch;
pub mod protobuf;
pub mod schema;
pub mod selector;
pub mod size;
pub mod table;
pub mod time;
pub mod validation;

pub use api_values::{quantity, re2, status};
pub use k8s_openapi;
