//! Idunn from outside: a host of its own in a directory, with repositories, an nginx, and a client that never rests.
//!
//! [`story()`] tells the whole ceremony and checks what it claims. The demo shows it, and a test plays it. [`promotion`]
//! is shorter and wants a whole Debian to itself.

mod client;
mod debian;
mod host;
mod repository;
mod story;

pub use debian::promotion;
pub use host::{Host, Interruption, Programs};
pub use story::story;
