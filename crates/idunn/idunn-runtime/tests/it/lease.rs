//! Tests that the write lease lets at most one process write a service's data at a time.
//!
//! The tests grant and revoke the lease through a `LeaseFile`, as the deployment daemon Idunn does. Each `WriteLease`
//! stands for one process of the service.

use crate::samples::{issue_certificate, lease, name, report, spec, startup_config};
use idunn_runtime::{Digest, GrantError, Lease, LeaseFile, Service, WriteLease};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually_blocking};

struct Fixture {
    _directory: tempfile::TempDir,
    path: PathBuf,
    lease_file: LeaseFile,
}

/// Creates a temporary directory for one service's lease file. No lease is granted yet.
fn fixture() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("write-lease.cc");
    let lease_file = LeaseFile::new(&path, name("ledger"), None);
    Fixture { _directory: directory, path, lease_file }
}

impl Fixture {
    /// Simulates starting the process `instance`, and returns its handle to the lease.
    fn start(&self, instance: &str) -> WriteLease {
        Service::new(startup_config(instance, &self.path)).unwrap().lease().clone()
    }
}

/// Returns a lease record that names `instance`. `epoch` is the grant's sequence number.
fn lease_of(instance: &str, epoch: u64) -> Lease {
    Lease::issue(&spec(), &issue_certificate(&spec(), instance), &report(), epoch, 0)
}

#[test]
fn a_new_process_cannot_write_until_the_lease_names_it() {
    let fixture = fixture();
    let new_process = fixture.start("new");
    assert!(new_process.write().unwrap_err().to_string().contains("no lease is granted"));
    fixture.lease_file.grant(&lease_of("old", 1)).unwrap();
    assert!(new_process.write().unwrap_err().to_string().contains("another instance"));
    assert_eq!(new_process.current(), None);
    fixture.lease_file.revoke().unwrap();
    let lease = lease_of("new", 2);
    fixture.lease_file.grant(&lease).unwrap();
    assert_eq!(new_process.changed(None, WAIT_TIMEOUT), Some(lease.digest()));
    assert_eq!(new_process.write().unwrap().lease(), lease.digest());
}

#[test]
fn the_old_process_rejects_writes_immediately_after_revocation() {
    let fixture = fixture();
    let old_process = fixture.start("old");
    for epoch in 1..50 {
        fixture.lease_file.grant(&lease_of("old", epoch)).unwrap();
        assert!(old_process.changed(None, WAIT_TIMEOUT).is_some());
        drop(old_process.write().unwrap());
        fixture.lease_file.revoke().unwrap();
        let error = old_process.write().unwrap_err().to_string();
        assert!(error.starts_with("this process may not write now") && error.ends_with("try again"), "{error}");
        eventually_blocking("the lock", || if fixture.lease_file.is_free().unwrap() { Ok(()) } else { Err("held") });
    }
}

#[test]
fn revoked_lease_is_released_when_the_last_write_finishes() {
    let fixture = fixture();
    let old_process = fixture.start("old");
    fixture.lease_file.grant(&lease_of("old", 1)).unwrap();
    old_process.changed(None, WAIT_TIMEOUT).unwrap();
    let writes = [old_process.write().unwrap(), old_process.write().unwrap()];
    assert!(!fixture.lease_file.is_free().unwrap());
    fixture.lease_file.revoke().unwrap();
    assert_eq!(old_process.changed(Some(lease_of("old", 1).digest()), WAIT_TIMEOUT), None);
    assert!(old_process.write().unwrap_err().to_string().contains("revoked"), "new writes should be rejected");
    let next = lease_of("new", 2);
    for write in writes {
        assert!(!fixture.lease_file.is_free().unwrap());
        assert!(matches!(fixture.lease_file.grant(&next), Err(GrantError::StillHeld(_))));
        drop(write);
    }
    assert!(fixture.lease_file.is_free().unwrap());
    fixture.lease_file.grant(&next).unwrap();
}

#[test]
fn idle_holder_releases_a_revoked_lease() {
    let fixture = fixture();
    let old_process = fixture.start("old");
    fixture.lease_file.grant(&lease_of("old", 1)).unwrap();
    eventually_blocking("the lease", || if fixture.lease_file.is_free().unwrap() { Err("not taken") } else { Ok(()) });
    fixture.lease_file.revoke().unwrap();
    eventually_blocking("the lock", || if fixture.lease_file.is_free().unwrap() { Ok(()) } else { Err("held") });
    drop(old_process);
}

#[test]
fn grant_is_idempotent_and_exclusive() {
    let fixture = fixture();
    fixture.lease_file.grant(&lease()).unwrap();
    fixture.lease_file.grant(&lease()).unwrap();
    assert_eq!(fixture.lease_file.current().unwrap(), Some(lease()));
    let error = fixture.lease_file.grant(&lease_of("other", 2)).unwrap_err();
    assert!(matches!(error, GrantError::Granted(_)));
    fixture.lease_file.revoke().unwrap();
    fixture.lease_file.revoke().unwrap();
    assert_eq!(fixture.lease_file.current().unwrap(), None);
    assert!(fixture.lease_file.is_free().unwrap());
}

#[test]
fn corrupt_record_blocks_writes_and_can_be_revoked() {
    let fixture = fixture();
    let old_process = fixture.start("old");
    std::fs::write(&fixture.path, b"damage").unwrap();
    assert!(old_process.write().unwrap_err().to_string().contains("cannot be parsed"));
    assert!(matches!(fixture.lease_file.grant(&lease_of("old", 1)), Err(GrantError::Read(_))));
    fixture.lease_file.revoke().unwrap();
    fixture.lease_file.grant(&lease_of("old", 1)).unwrap();
}

/// Two instances write as fast as they can while the lease goes back and forth.
#[test]
fn two_instances_never_write_at_the_same_time() {
    const TRANSFERS: u64 = 150;
    let fixture = fixture();
    let instances = ["one", "other"].map(|instance| (instance, fixture.start(instance)));
    let (active_writers, done) = ([AtomicU64::new(0), AtomicU64::new(0)], AtomicBool::new(false));
    let writes = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let instance_index = thread % 2;
            let (lease, active_writers, done, writes) = (&instances[instance_index].1, &active_writers, &done, &writes);
            scope.spawn(move || {
                while !done.load(Ordering::SeqCst) {
                    let Ok(guard) = lease.write() else {
                        std::thread::yield_now();
                        continue;
                    };
                    active_writers[instance_index].fetch_add(1, Ordering::SeqCst);
                    std::thread::yield_now();
                    assert_eq!(
                        active_writers[1 - instance_index].load(Ordering::SeqCst),
                        0,
                        "only one instance should write"
                    );
                    active_writers[instance_index].fetch_sub(1, Ordering::SeqCst);
                    writes.fetch_add(1, Ordering::SeqCst);
                    drop(guard);
                }
            });
        }
        // Stop the writers even if this thread panics.
        let _stop = StopOnDrop(&done);
        for epoch in 1..=TRANSFERS {
            let writes_before = writes.load(Ordering::SeqCst);
            let next = lease_of(instances[usize::from(epoch % 2 == 0)].0, epoch);
            eventually_blocking("the grant", || fixture.lease_file.grant(&next));
            eventually_blocking("a write", || {
                if writes.load(Ordering::SeqCst) > writes_before { Ok(()) } else { Err("none") }
            });
            fixture.lease_file.revoke().unwrap();
        }
    });
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn without_idunn_a_service_may_always_write() {
    let service = Service::standalone();
    let lease_digest = service.lease().write().unwrap().lease();
    assert_eq!(service.lease().current(), Some(lease_digest));
    assert_eq!(service.lease().changed(Some(lease_digest), Duration::from_millis(1)), Some(lease_digest));
    assert_ne!(lease_digest, Digest::of(""));
}
