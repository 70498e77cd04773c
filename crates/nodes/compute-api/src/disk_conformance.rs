//! The conformance suite for [`DiskAttacher`] implementations. It uses the [`Harness`] of the provider suite.
//!
//! The suite starts two machines and attaches two files to them as disks. It checks that a writable disk is exclusive
//! and a read-only disk can be shared, that attachments survive a restart of the provider, and that the disks of a dead
//! machine become available. An attached file must be locked with `flock(2)`.

use crate::DiskAccess::{ReadOnly, ReadWrite};
use crate::conformance::Harness;
use crate::{DiskAttacher, DiskError, MachineId, NodeProvider};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

/// Runs the suite with disk images that it creates in `directory`.
///
/// # Panics
/// When the implementation breaks the contract.
pub async fn run<H: Harness<Provider: DiskAttacher>>(harness: &H, directory: &Path) {
    let [volume, image] = ["volume", "image"].map(|name| {
        let path = directory.join(name);
        File::create(&path).and_then(|file| file.set_len(1 << 20)).expect("the directory is writable");
        path
    });
    let is_locked = |path: &Path| File::open(path).expect("the file exists").try_lock().is_err();
    let [machine_a, machine_b] = ["disks-1", "disks-2"].map(|name| MachineId(name.to_owned()));
    let provider = harness.open().await;
    for id in [&machine_a, &machine_b] {
        provider.provision(&harness.request(id), &Default::default()).await.expect("the machine starts");
    }

    let address = provider.attach(&machine_a, &volume, ReadWrite).await.expect("a free disk should attach");
    assert!(is_locked(&volume), "an attached file should be locked");
    for access in [ReadWrite, ReadOnly] {
        assert_eq!(provider.attach(&machine_b, &volume, access).await, Err(DiskError::InUse));
    }
    assert_ne!(provider.attach(&machine_a, &image, ReadOnly).await.expect("a second disk should attach"), address);
    assert_eq!(provider.attach(&machine_b, &image, ReadWrite).await, Err(DiskError::InUse));
    provider.attach(&machine_b, &image, ReadOnly).await.expect("readers should share a disk");

    // Simulate a restart of the control plane.
    drop(provider);
    let provider = harness.open().await;
    assert_eq!(
        provider.attach(&machine_a, &volume, ReadWrite).await,
        Ok(address),
        "attachments should survive a restart"
    );
    provider.detach(&machine_b, &volume).await.expect("detaching an unattached disk should succeed");
    assert_eq!(provider.attach(&machine_b, &volume, ReadWrite).await, Err(DiskError::InUse));
    provider.detach(&machine_a, &volume).await.expect("the disk should detach");
    provider.attach(&machine_b, &volume, ReadWrite).await.expect("a detached disk should attach to another machine");

    // Kill machine B without telling the provider. Machine A can then attach the volume.
    harness.destroy(&machine_b).await;
    let timeout = harness.state_timeout();
    let deadline = Instant::now() + timeout;
    while let Err(error) = provider.attach(&machine_a, &volume, ReadWrite).await {
        assert!(Instant::now() < deadline, "the disk of a destroyed machine should become available: {error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for id in [&machine_a, &machine_b] {
        provider.release(id).await.expect("the machine is released");
        provider.detach(id, &volume).await.expect("detaching from a released machine should succeed");
    }
    assert!(!is_locked(&volume) && !is_locked(&image), "releasing the machines should unlock the files");
}
