//! Integration tests of the store drivers.

#![allow(clippy::unwrap_used)]

mod conformance;
mod crash;
mod full_disk;
mod lifecycle;
mod model;
mod rewrite;
