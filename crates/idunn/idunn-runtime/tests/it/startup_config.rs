//! Tests of the `IdentityBundle`, the two records that the deployment daemon writes for a process before starting it: a
//! spec of what the process should run, and a certificate that must contain the digest of that spec.

use crate::samples::{certificate, issue_certificate, spec};
use idunn_runtime::{IdentityBundle, StartupConfigError};

#[test]
fn bundle_round_trips_and_writing_is_idempotent() {
    let directory = tempfile::tempdir().unwrap();
    let bundle = IdentityBundle { spec: spec(), certificate: certificate() };
    for _ in 0..2 {
        bundle.write(directory.path()).unwrap();
        assert_eq!(IdentityBundle::read(directory.path()).unwrap(), bundle);
    }
}

#[test]
fn missing_or_mismatched_bundle_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    // Each file must contain exactly one record, and a missing file has none.
    assert!(matches!(IdentityBundle::read(directory.path()), Err(StartupConfigError::NotOne { .. })));
    // Changing any field changes the spec's digest.
    let mut other = spec();
    other.needs_write_lease = false;
    IdentityBundle { spec: spec(), certificate: issue_certificate(&other, "instance") }
        .write(directory.path())
        .unwrap();
    assert!(matches!(IdentityBundle::read(directory.path()), Err(StartupConfigError::Mismatch(_))));
}
