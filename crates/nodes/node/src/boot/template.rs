//! The guest side of VM snapshots, which let nodes start without booting.
//!
//! The host passes a node its *join secret*, the token for joining a cluster, on a small drive. To make a snapshot (a
//! *template*), the host boots a VM with that drive blank, and saves the VM while the agent polls the drive here. Each
//! VM that is restored from the snapshot resumes polling and finds its own secret.

use super::modules::Modules;
use super::{clock, console, drives};
use node_api::{JoinSecret, join_drive};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How often the join drive is read.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Reports that the VM can be snapshotted, and waits for a join secret. After the restore, resets the clock and reseeds
/// the random number generator.
pub(crate) async fn wait_for_restore(drive: &Path) -> io::Result<JoinSecret> {
    // Try the post-restore steps now. If one fails, the host falls back to booting each machine.
    clock::set_from_hardware()?;
    os_linux::randomness::reseed(&[0; join_drive::ENTROPY])?;
    Modules::system().load("disk")?;
    rustix::fs::sync();
    console::report_snapshot_ready();
    let (entropy, secret) = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some(entropy_and_secret) = drives::read_join_secret(drive)? {
            break entropy_and_secret;
        }
    };
    clock::set_from_hardware()?;
    os_linux::randomness::reseed(&entropy)?;
    Ok(secret)
}
