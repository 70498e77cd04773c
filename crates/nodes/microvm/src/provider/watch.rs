//! The task that watches a machine while it has a process.

use super::run_blocking;
use crate::HostOptions;
use crate::disk_growth::{Growth, Samples};
use crate::machine::Machine;
use compute_api::MachineState;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Watches a machine until it is lost.
pub(super) async fn watch_machine(machine: Arc<Machine>, options: Arc<HostOptions>) {
    tokio::select! {
        () = poll_until_lost(&machine, &options) => {}
        () = limit_disk_growth(&machine, &options) => {}
    }
}

/// Pauses a machine whenever it is filling the host's disk.
async fn limit_disk_growth(machine: &Arc<Machine>, options: &HostOptions) {
    let mut growth = Growth::default();
    loop {
        let measured = machine.clone();
        let Ok(samples) = run_blocking(move || Samples::measure(measured.dir())).await else { return };
        if growth.observe(&samples) {
            let filling = machine.clone();
            let _ = run_blocking(move || filling.pause_for_disk_space()).await;
        }
        tokio::time::sleep(samples.time_to_next_check().min(options.running_interval)).await;
    }
}

/// Polls a machine until it is lost: periodically, and immediately when QEMU exits.
async fn poll_until_lost(machine: &Arc<Machine>, options: &HostOptions) {
    let (mut exit_fd, mut exit_seen) = (None, false);
    let mut last_resume_check = Instant::now();
    loop {
        let polled = machine.clone();
        let Ok(state) = run_blocking(move || polled.poll()).await else { return };
        let interval = match state {
            MachineState::Lost { .. } => return,
            MachineState::Starting => options.starting_interval,
            MachineState::Running | MachineState::Unknown { .. } => options.running_interval,
        };
        if last_resume_check.elapsed() >= options.running_interval {
            let maybe_paused = machine.clone();
            let maintain = move || {
                maybe_paused.throttle_disks();
                maybe_paused.resume_after_disk_full();
            };
            let _ = run_blocking(maintain).await;
            last_resume_check = Instant::now();
        }
        if exit_fd.is_none() {
            exit_fd = machine.exit_fd().and_then(register_readable);
        }
        match &exit_fd {
            // The pidfd stays readable, so wait for it only once. The next poll should return `Lost`.
            Some(exit_fd) if !exit_seen => {
                exit_seen = tokio::time::timeout(interval, exit_fd.readable()).await.is_ok();
            }
            _ => tokio::time::sleep(interval).await,
        }
    }
}

/// Registers a descriptor with tokio. The constructor is deprecated because some types can change their descriptor
/// while registered, which an `OwnedFd` cannot.
#[allow(deprecated)]
fn register_readable(fd: OwnedFd) -> Option<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE).ok()
}
