//! The Common Expression Language as Kubernetes has it in rules of custom resources, admission policies
//! and match conditions. Pure: no I/O, and work that is bounded by a [`Budget`].
//!
//! An [`Environment`] declares variables and compiles expressions; a [`Program`] evaluates them over
//! values that borrow from JSON documents.
#![forbid(unsafe_code)]

mod bounds;
mod budget;
mod check;
mod environment;
mod error;
mod eval;
mod issue;
mod library;
mod program;
mod syntax;
#[cfg(test)]
mod testing;
mod types;
mod value;

pub use bounds::Bounds;
pub use budget::Budget;
pub use environment::Environment;
pub use error::Error;
pub use eval::Variables;
pub use issue::Issue;
pub use library::authorizer::{Authorizer, Check, Decision};
pub use library::time::parse_duration;
pub use program::Program;
pub use types::{Fields, Merge, Type, escape, request, unescape};
pub use value::{List, Map, Object, Opaque, Text, Value};
