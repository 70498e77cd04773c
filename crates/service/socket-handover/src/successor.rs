//! Lets the service manager start the next server process while this one is still finishing its streams.
//!
//! 1. The manager sends [`SIGNAL`] instead of SIGTERM, if the server [handles it](is_supported_by).
//! 2. The server drains, unlocks its state directory, and calls [`release`]. It may exit instead.
//! 3. The manager starts the next process, and no longer supervises this one.

use runtime::Shutdown;
use rustix::process::Signal;
use std::io;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// The signal that requests a handover.
pub const SIGNAL: Signal = Signal::USR2;
/// The field of the notification that [`release`] sends.
pub const RELEASED_FIELD: &str = "X_RELEASED";

/// Starts an orphan, whose exit systemd notices, and prints its PID. The process that requested the handover restarts
/// the unit immediately. If that process has been killed, systemd restarts it after the orphan has exited.
const PLACEHOLDER_SCRIPT: &str = "sleep 2 >/dev/null 2>&1 & echo $!";

static RELEASED: LazyLock<Shutdown> = LazyLock::new(Shutdown::new);

/// Whether a process handles [`SIGNAL`], which would kill a bidder.
pub fn is_supported_by(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| handles_signal(&status))
}

fn handles_signal(process_status: &str) -> bool {
    let mask = process_status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SIGNAL.as_raw() - 1)) != 0)
}

/// Tells the service manager that the next process can start. It blocks for a few milliseconds.
///
/// # Errors
/// If the manager has not been told. The caller must then exit.
pub fn release() -> io::Result<()> {
    // The next process may claim these ports, so this one must not shut them down later.
    crate::unclaimed().clear();
    RELEASED.trigger();
    let mut text = format!("{RELEASED_FIELD}=1");
    // systemd starts a unit again only after its main process has exited, so another process takes that role.
    if std::env::var_os("INVOCATION_ID").is_some() {
        text.push_str(&format!("\nMAINPID={}", spawn_placeholder()?));
    }
    crate::try_notify(&text, None)
}

/// Completes when this process has been [released](release).
pub async fn released() {
    RELEASED.triggered().await;
}

fn spawn_placeholder() -> io::Result<u32> {
    let output = Command::new("/bin/sh").args(["-c", PLACEHOLDER_SCRIPT]).stdin(Stdio::null()).output()?;
    let pid = String::from_utf8_lossy(&output.stdout).trim().parse();
    pid.map_err(|_| io::Error::other(format!("cannot start a process for systemd: /bin/sh {}", output.status)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_handler_of_the_signal_counts_as_support() {
        for (status, expected) in [
            ("SigIgn:\t0000000000000000\nSigCgt:\t0000000100004c42\n", true),
            ("SigIgn:\t0000000000000800\nSigCgt:\t0000000100004442\n", false),
            ("", false),
        ] {
            assert_eq!(handles_signal(status), expected, "{status}");
        }
    }
}
