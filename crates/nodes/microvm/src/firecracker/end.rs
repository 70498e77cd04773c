//! Determines why a guest of Firecracker has stopped.
//!
//! Firecracker has no power management. A guest that powers off only halts, which its console shows. At a reset,
//! Firecracker exits successfully, which its log shows even to a process other than its parent.

use crate::{console, files, vmm};
use std::path::Path;

/// The name of Firecracker's log in a machine's directory.
pub(crate) const LOG_FILE: &str = "firecracker.log";
const LOG_TAIL_BYTES: u64 = 1000;

const SUCCESS_MESSAGE: &str = "Firecracker exiting successfully";
/// The last messages after an error, after a fatal signal and after a violation of the seccomp filter.
const FAILURE_MESSAGES: [&str; 2] = ["Firecracker exiting with error", "Shutting down VM after intercepting"];
/// The number of error messages that explain a failure.
const MAX_ERRORS: usize = 3;
/// The last messages of Linux when it cannot power off. They depend on its version.
const HALT_MESSAGES: [&str; 3] =
    ["reboot: System halted", "reboot: Power down", "reboot: Power off not available: System halted instead"];

/// The end of a Firecracker process, according to its log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The guest has reset the machine.
    Reset,
    /// Firecracker has reported these errors.
    Failed(String),
    /// Firecracker has not reported an exit.
    Killed,
}

/// Reads the log of the machine in `dir`. Call it after Firecracker has exited.
pub(crate) fn read_exit(dir: &Path) -> Exit {
    let path = dir.join(LOG_FILE);
    vmm::wait_for_log(&path);
    classify(&files::read_tail(&path, LOG_TAIL_BYTES).unwrap_or_default())
}

/// Rotates the log of a running machine if it exceeds `max_bytes`. A guest can cause any number of warnings, and a log
/// that is full would miss the next reset.
pub(crate) fn limit_log(dir: &Path, max_bytes: u64) {
    let path = dir.join(LOG_FILE);
    if path.metadata().is_ok_and(|metadata| metadata.len() > max_bytes)
        && let Err(error) = console::rotate(&path, max_bytes / 4)
    {
        tracing::warn!(error = %runtime::error_chain(&error), "cannot rotate the log of a machine's Firecracker");
    }
}

fn classify(log: &str) -> Exit {
    let last_line = log.lines().next_back().unwrap_or_default();
    if last_line.contains(SUCCESS_MESSAGE) {
        return Exit::Reset;
    }
    // Firecracker survives most errors that a guest causes, so errors explain an exit only before a final message.
    if !FAILURE_MESSAGES.iter().any(|message| last_line.contains(message)) {
        return Exit::Killed;
    }
    let errors: Vec<&str> = log.lines().filter_map(|line| Some(line.split_once(":ERROR] ")?.1)).collect();
    let last_errors = &errors[errors.len().saturating_sub(MAX_ERRORS)..];
    Exit::Failed(console::sanitize(last_errors.join("; ").as_bytes()))
}

/// Returns whether the last line of a console is that of a guest that has powered off.
pub(crate) fn is_power_off(last_line: &str) -> bool {
    HALT_MESSAGES.iter().any(|message| last_line.ends_with(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_successful_exit_is_a_reset() {
        let started = "2026-01-01T00:00:00.1 [sw-1:main:INFO] Running Firecracker v1.16.1\n";
        assert_eq!(classify(started), Exit::Killed);
        assert_eq!(classify("2026-01-01T00:00:00.2 [sw-1:fc_vcpu 0:ERROR] Attempt to reset device\n"), Exit::Killed);
        let succeeded = "2026-01-01T00:00:01.1 [sw-1:main:INFO] Firecracker exiting successfully. exit_code=0\n";
        assert_eq!(classify(&format!("{started}{succeeded}")), Exit::Reset);
        let failed = "2026-01-01T00:00:01.1 [sw-1:fc_vcpu 0:ERROR] Unexpected exit reason on vcpu run: Shutdown\n\
                      2026-01-01T00:00:01.2 [sw-1:main:ERROR] Firecracker exiting with error. exit_code=1\n";
        let errors = "Unexpected exit reason on vcpu run: Shutdown; Firecracker exiting with error. exit_code=1";
        assert_eq!(classify(&format!("{started}{failed}")), Exit::Failed(errors.to_owned()));
    }
}
