//! SIGINT, SIGTERM and SIGHUP.

use futures_util::future::select_all;
use rustix::process::{Pid, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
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

/// Sends a signal to a child. `is_repeated` is set if this process has received one before.
pub(super) fn pass_on(process_id: u32, number: u8, is_repeated: bool) {
    let number = i32::from(number);
    // A terminal has sent Ctrl-C to the child too, and many programs skip their cleanup after a second one.
    if number == SignalKind::interrupt().as_raw_value() && !is_repeated && is_in_foreground() {
        return;
    }
    if let Some(pid) = Pid::from_raw(process_id.cast_signed())
        && let Some(signal) = rustix::process::Signal::from_named_raw(number)
    {
        // The child may have exited already.
        let _ = kill_process(pid, signal);
    }
}

fn is_in_foreground() -> bool {
    tcgetpgrp(io::stdin()).or_else(|_| tcgetpgrp(io::stderr())).is_ok_and(|group| group == getpgrp())
}

pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(i32::from(super::SIGNAL_EXIT_BASE) + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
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
