//! The client side of an exec or attach session.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use runtime::Shutdown;
use rustix::process::Signal;
use rustix::termios::Winsize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::{Error, ExitStatus};

/// An input stream of a process.
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;
/// An output stream of a process.
pub type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The streams and control handle of a process. Dropping it does not kill the process.
pub struct Session {
    /// Standard input. Dropping it closes the stream.
    pub stdin: Option<Writer>,
    /// Standard output. With a terminal, it includes standard error.
    pub stdout: Option<Reader>,
    /// Standard error, or `None` with a terminal.
    pub stderr: Option<Reader>,
    pub(super) control: Control,
}

/// Resizes, signals and waits for a session's process; usable while its streams are borrowed.
#[derive(Clone)]
pub struct Control {
    pub(super) terminal: Option<Arc<OwnedFd>>,
    pub(super) pidfd: Arc<OwnedFd>,
    pub(super) exit: watch::Receiver<Option<ExitStatus>>,
    pub(super) detached: Shutdown,
}

impl Session {
    /// Returns a control handle that can be used while the streams are borrowed.
    pub fn control(&self) -> Control {
        self.control.clone()
    }
}

impl Control {
    /// Sets the size of the terminal; without one this does nothing.
    pub fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        let Some(terminal) = &self.terminal else { return Ok(()) };
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        rustix::termios::tcsetwinsize(terminal, size).map_err(|error| Error::Io {
            what: "set the size of",
            path: "terminal".into(),
            source: error.into(),
        })
    }

    /// Signals the process. Succeeds if it has already exited.
    pub fn signal(&self, signal: Signal) -> Result<(), Error> {
        send_signal(&self.pidfd, signal)
    }

    /// Completes when an attach session has ended with its input, while the process continues.
    pub(crate) async fn detached(&self) {
        self.detached.triggered().await;
    }

    /// Waits for the process to exit. Returns `None` if the status is unavailable.
    pub async fn wait(&self) -> Option<ExitStatus> {
        let mut exit = self.exit.clone();
        exit.wait_for(Option::is_some).await.ok()?.clone()
    }
}

/// Sends a signal through a pidfd, which is safe against PID reuse.
pub(super) fn send_signal(pidfd: &OwnedFd, signal: Signal) -> Result<(), Error> {
    match rustix::process::pidfd_send_signal(pidfd, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(Error::Io { what: "signal", path: "process".into(), source: error.into() }),
    }
}
