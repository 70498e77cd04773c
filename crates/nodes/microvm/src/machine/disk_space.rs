//! Pauses a machine that fills the host's disk, and resumes a paused one when there is room.
//!
//! QEMU's status is the only state, so a pause survives a restart of the control plane, and needs no disk space.

use super::Machine;
use crate::disk_growth::Samples;
use crate::monitor::{self, Monitor};
use crate::{files, suspension};
use std::io;

impl Machine {
    /// Pauses the machine if its guest runs.
    pub(crate) fn pause_for_disk_space(&self) {
        let pause = |monitor: &mut Monitor| -> io::Result<()> {
            if monitor.is_running()? {
                tracing::error!(id = %self.id, "pausing a machine that is filling the host's disk");
                monitor.pause()?;
            }
            Ok(())
        };
        if let Err(error) = self.if_running(pause) {
            tracing::warn!(id = %self.id, %error, "cannot pause a machine that is filling the host's disk");
        }
    }

    /// Resumes the machine if it was paused for lack of disk space and there is free space again.
    pub(crate) fn resume_after_disk_full(&self) {
        if self.dir.join(monitor::SOCKET_FILE).exists()
            && files::require_free_space(&self.dir, self.options.min_free_state_mib).is_ok()
            && let Err(error) = self.resume_if_paused()
        {
            tracing::debug!(%error, "cannot query the status of a machine");
        }
    }

    fn resume_if_paused(&self) -> io::Result<()> {
        let mut monitor = self.connect_monitor()?;
        let should_resume = match monitor.status()?.as_str() {
            // QEMU has paused the machine at a write that did not fit.
            "io-error" => true,
            // A suspension pauses the machine too, but only while its files exist.
            "paused" => !suspension::has_files(&self.dir) && Samples::measure(&self.dir).has_room(),
            _ => false,
        };
        if should_resume {
            tracing::info!(id = %self.id, "resuming a machine that was paused because the disk was full");
            monitor.unpause()?;
        }
        Ok(())
    }
}
