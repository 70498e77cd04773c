//! Stock clients at work: a shell that has them, and recorded sessions that it plays.
//!
//! A session (`examples/clients/**/*.session`) reads like a terminal: what a user types, and what
//! must come back. [`Session`] is the text, [`expect`] compares, [`Shell`] runs.

mod expect;
mod session;
mod shell;

pub use session::Session;
pub use shell::{Shell, Tools};
