//! SIGINT, SIGTERM and SIGHUP.

use futures_util::future::select_all;
use std::io::{self, IsTerminal};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct Listener(Vec<(SignalKind, Signal)>);

impl Listener {
    pub(super) fn new() -> io::Result<Self> {
        let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate()];
        if !may_ignore_hangup() {
            kinds.push(SignalKind::hangup());
        }
        Ok(Self(kinds.into_iter().map(|kind| Ok((kind, signal(kind)?))).collect::<io::Result<_>>()?))
    }

    /// Waits for a signal, and returns its number.
    pub(super) async fn next(&mut self) -> u8 {
        let receivers = self.0.iter_mut().map(|(kind, signal)| {
            Box::pin(async move {
                signal.recv().await;
                kind.as_raw_value() as u8
            })
        });
        select_all(receivers).await.0
    }
}

/// Whether the parent process, such as `nohup`, may have set SIGHUP to be ignored. A handler would undo that.
fn may_ignore_hangup() -> bool {
    if !cfg!(target_os = "linux") {
        // macOS has no /proc, but `nohup` never leaves standard error on a terminal.
        return !io::stderr().is_terminal();
    }
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (SignalKind::hangup().as_raw_value() - 1)) != 0)
}
