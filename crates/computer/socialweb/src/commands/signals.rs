//! Catches the signals that end the command, so that it can release its VM and restore the terminal first.

#[cfg_attr(unix, path = "signals/unix.rs")]
#[cfg_attr(windows, path = "signals/windows.rs")]
mod system;

use std::io;
use std::process::ExitCode;
use tokio::sync::Mutex;

/// Shells report a process that a signal ended with this number plus the signal's.
pub const SIGNAL_EXIT_BASE: u8 = 128;

/// SIGINT, SIGTERM and SIGHUP, or the equivalent console events of Windows.
pub struct Signals(Mutex<system::Listener>);

impl Signals {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Mutex::new(system::Listener::new()?)))
    }

    /// Runs `work`. If a signal arrives first, drops `work` and returns the exit code for that signal as the error.
    pub async fn unless_received<T>(&self, work: impl Future<Output = T>) -> Result<T, ExitCode> {
        let mut listener = self.0.lock().await;
        tokio::select! {
            output = work => Ok(output),
            number = listener.next() => Err((SIGNAL_EXIT_BASE + number).into()),
        }
    }
}
