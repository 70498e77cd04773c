//! Determines why a plain VM has ended.
//!
//! Only a process's parent learns its exit status, and the provider may have restarted since it started QEMU. The
//! evidence is therefore QEMU's event log, the guest's console and the cgroup's counters.

use super::EVENT_LOG_FILE;
use crate::guest::process_name;
use crate::sandbox::cgroup;
use crate::{files, vmm};
use compute_api::VmEndReason;
use serde_json::Value;
use std::path::Path;

const EVENT_LOG_TAIL_BYTES: u64 = 16 << 10;

/// Returns the reason and a message if the VM in `dir` has not simply lost its QEMU. Call it after QEMU has exited.
///
/// A reset ends only a VM that is being stopped, or that an earlier release started. The kernel of the latter also
/// resets it after a panic, and `has_panicked` reports whether the console shows one.
pub(crate) fn find_cause(dir: &Path, has_panicked: bool) -> Option<(VmEndReason, &'static str)> {
    let path = dir.join(EVENT_LOG_FILE);
    vmm::wait_for_log(&path);
    let events = files::read_tail(&path, EVENT_LOG_TAIL_BYTES).unwrap_or_default();
    classify(&events, has_panicked, cgroup::had_oom_kill(&process_name(dir)))
}

fn classify(events: &str, has_panicked: bool, had_oom_kill: bool) -> Option<(VmEndReason, &'static str)> {
    let mut events = events.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let shutdown = events.find(|event| event["event"] == "SHUTDOWN").unwrap_or_default();
    match shutdown["data"]["reason"].as_str() {
        Some("guest-shutdown") => Some((VmEndReason::GuestPowerOff, "the guest powered off")),
        Some("guest-reset") if !has_panicked => Some((VmEndReason::GuestPowerOff, "the guest rebooted")),
        None if had_oom_kill => Some((VmEndReason::OutOfMemory, "the host killed its QEMU for lack of memory")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shutdown_by_a_healthy_guest_is_a_power_off() {
        let reason = |cause: &str, has_panicked, had_oom_kill| {
            let events = format!("ed\"}}\r\n{{\"event\": \"SHUTDOWN\", \"data\": {{\"reason\": \"{cause}\"}}}}\r\n");
            classify(&events, has_panicked, had_oom_kill).map(|(reason, _)| reason)
        };
        assert_eq!(reason("guest-shutdown", false, false), Some(VmEndReason::GuestPowerOff));
        assert_eq!(reason("guest-reset", false, false), Some(VmEndReason::GuestPowerOff));
        assert_eq!(reason("guest-reset", true, false), None);
        assert_eq!(reason("host-signal", false, true), None);
        assert_eq!(classify("", false, false), None);
        assert_eq!(classify("", false, true).map(|(reason, _)| reason), Some(VmEndReason::OutOfMemory));
    }
}
