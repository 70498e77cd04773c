//! Integration tests of the vault and of encryption at rest.

#![allow(clippy::unwrap_used)]

mod clusters;
mod conformance;
mod crash;
mod fixture;
mod full_disk;
mod keys;
mod migration;
mod shared;
