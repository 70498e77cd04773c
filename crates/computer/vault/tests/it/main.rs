//! Integration tests of the vault and of encryption at rest.

#![allow(clippy::unwrap_used)]

mod conformance;
