//! The Common Expression Language (CEL), as Kubernetes uses it in CRD validation rules, admission policies and match
//! conditions. Evaluation performs no I/O and is limited by a [`Budget`].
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
pub use types::{Fields, Merge, Type, request};
pub use value::{List, Map, Object, Opaque, Text, Value};
