//! Catches the signals that end the command, so that it can release its VM or cluster and restore the terminal first.

#[cfg_attr(unix, path = "signals/unix.rs")]
#[cfg_attr(windows, path = "signals/windows.rs")]
mod system;

use std::io;
use std::process::{Child, ExitCode};
use tokio::sync::Mutex;

/// Shells report a process that a signal ended with this number plus the signal's.
pub(crate) const SIGNAL_EXIT_BASE: u8 = 128;

/// SIGINT, SIGTERM and SIGHUP, or the equivalent console events of Windows.
pub struct Signals(Mutex<system::Listener>);

/// The end of a child process.
pub(crate) struct Exit {
    /// The code as a shell reports it.
    pub(crate) code: u8,
    /// Whether this process has received a signal while the child ran.
    pub(crate) is_interrupted: bool,
}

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

    /// Waits for `child`, and passes each signal on to it.
    pub(crate) async fn pass_on_to(&self, mut child: Child) -> io::Result<Exit> {
        let mut listener = self.0.lock().await;
        let process_id = child.id();
        let mut exited = runtime::spawn_blocking(move || child.wait());
        let mut is_interrupted = false;
        loop {
            tokio::select! {
                biased;
                status = &mut exited => {
                    let code = system::exit_code(status.map_err(io::Error::other)??);
                    return Ok(Exit { code, is_interrupted });
                }
                number = listener.next() => {
                    system::pass_on(process_id, number, is_interrupted);
                    is_interrupted = true;
                }
            }
        }
    }
}
