//! Catches the signals that end the command, so that it can release its VM and restore the terminal first.

use futures_util::future::select_all;
use std::io;
use std::process::ExitCode;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Mutex;

/// Shells report a process that a signal ended with this number plus the signal's.
pub const SIGNAL_EXIT_BASE: u8 = 128;

/// SIGINT, SIGTERM and SIGHUP.
pub struct Signals(Mutex<Vec<(SignalKind, Signal)>>);

impl Signals {
    pub fn new() -> io::Result<Self> {
        let hangup = Some(SignalKind::hangup()).filter(|kind| !is_ignored(*kind));
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        Ok(Self(Mutex::new(kinds.map(|kind| Ok((kind, signal(kind)?))).collect::<io::Result<_>>()?)))
    }

    /// Runs `work`. If a signal arrives first, drops `work` and returns the exit code for that signal as the error.
    pub async fn unless_received<T>(&self, work: impl Future<Output = T>) -> Result<T, ExitCode> {
        let mut signals = self.0.lock().await;
        let receivers = signals.iter_mut().map(|(kind, signal)| {
            Box::pin(async move {
                signal.recv().await;
                kind.as_raw_value() as u8
            })
        });
        tokio::select! {
            output = work => Ok(output),
            (number, ..) = select_all(receivers) => Err((SIGNAL_EXIT_BASE + number).into()),
        }
    }
}

/// Returns whether the parent process, such as `nohup`, has set the signal to be ignored.
fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
