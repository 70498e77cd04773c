//! Replays recorded terminal sessions of Kubernetes clients (`examples/clients/**/*.session`).
//!
//! [`Session`] parses the commands and their expected output, [`Shell`] runs the commands, and [`expect`] compares the
//! output.

mod expect;
mod session;
mod shell;

pub use session::Session;
pub use shell::{Shell, Tools};
