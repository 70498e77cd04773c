//! The long tests of cloud nodes, which only `cargo xtask e2e cloud` runs.

pub(crate) mod crashes;
mod debian;
mod vendors;
