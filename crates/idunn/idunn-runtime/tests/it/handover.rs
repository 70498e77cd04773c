//! Tests of the `Bundle`, the two records that the deployment daemon writes for a process before starting it.
//!
//! `expected` describes the release and its configuration. `activation` describes one start, and must contain the
//! digest of `expected`.

use crate::samples::{activate, activation, expected};
use idunn_runtime::{Bundle, HandoverError};

#[test]
fn bundle_round_trips_and_writing_is_idempotent() {
    let directory = tempfile::tempdir().unwrap();
    let bundle = Bundle { expected: expected(), activation: activation() };
    for _ in 0..2 {
        bundle.write(directory.path()).unwrap();
        assert_eq!(Bundle::read(directory.path()).unwrap(), bundle);
    }
}

#[test]
fn missing_or_mismatched_bundle_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    assert!(matches!(Bundle::read(directory.path()), Err(HandoverError::NotOne { .. })));
    let mut other = expected();
    other.needs_write_lease = false;
    Bundle { expected: expected(), activation: activate(&other, "instance") }.write(directory.path()).unwrap();
    assert!(matches!(Bundle::read(directory.path()), Err(HandoverError::Mismatch(_))));
}
