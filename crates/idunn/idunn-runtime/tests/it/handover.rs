//! The bundle on its way from Idunn to the process.

use crate::samples::{activate, activation, expected};
use idunn_runtime::{Bundle, HandoverError};

#[test]
fn a_bundle_reads_as_it_was_written_and_can_be_written_again() {
    let directory = tempfile::tempdir().unwrap();
    let bundle = Bundle { expected: expected(), activation: activation() };
    for _ in 0..2 {
        bundle.write(directory.path()).unwrap();
        assert_eq!(Bundle::read(directory.path()).unwrap(), bundle);
    }
}

#[test]
fn a_bundle_of_two_incarnations_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    assert!(matches!(Bundle::read(directory.path()), Err(HandoverError::NotOne { .. })));
    let mut other = expected();
    other.needs_write_lease = false;
    Bundle { expected: expected(), activation: activate(&other, "instance") }.write(directory.path()).unwrap();
    assert!(matches!(Bundle::read(directory.path()), Err(HandoverError::Mismatch(_))));
}
