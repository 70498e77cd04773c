//! A machine without a join secret is a template. The host copies it while it waits, and each copy finds a secret of
//! its own on the drive.

use super::modules::Modules;
use super::{clock, console, drives};
use node_api::{JoinSecret, join_drive};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How often the drive is read.
const PAUSE: Duration = Duration::from_millis(5);

/// Says that the machine can be copied, and waits in the copy for its secret. The time and the random numbers are the
/// copy's own from then on.
pub(crate) async fn become_a_copy(drive: &Path) -> io::Result<JoinSecret> {
    // What a copy needs is tried here, since a machine that cannot be a template boots instead.
    clock::set_from_hardware()?;
    os_linux::randomness::reseed(&[0; join_drive::ENTROPY])?;
    Modules::system().load("disk")?;
    rustix::fs::sync();
    console::waiting();
    let (entropy, secret) = loop {
        tokio::time::sleep(PAUSE).await;
        if let Some(found) = drives::join_secret(drive)? {
            break found;
        }
    };
    clock::set_from_hardware()?;
    os_linux::randomness::reseed(&entropy)?;
    Ok(secret)
}
