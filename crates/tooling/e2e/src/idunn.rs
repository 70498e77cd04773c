//! End-to-end scenarios for Idunn, with real repositories, nginx, and a client that generates continuous load.
//!
//! [`story()`] runs the full scenario in a temporary directory, for both the demo and a test. [`promotion`] is shorter
//! and needs a dedicated Debian machine.

mod client;
mod debian;
mod host;
mod repository;
mod story;

pub use debian::promotion;
pub use host::{Host, Interruption, Programs};
pub use story::story;
