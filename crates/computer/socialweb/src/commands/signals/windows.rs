//! Ctrl-C, Ctrl-Break and the closing of the console. After the last, Windows ends the process within seconds.

use std::io;
use std::process::ExitStatus;
use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};

const SIGHUP: u8 = 1;
const SIGINT: u8 = 2;

pub(super) struct Listener {
    ctrl_c: CtrlC,
    ctrl_break: CtrlBreak,
    close: CtrlClose,
}

impl Listener {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { ctrl_c: ctrl_c()?, ctrl_break: ctrl_break()?, close: ctrl_close()? })
    }

    /// Waits for an event, and returns the number of the equivalent Unix signal.
    pub(super) async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.ctrl_c.recv() => SIGINT,
            _ = self.ctrl_break.recv() => SIGINT,
            _ = self.close.recv() => SIGHUP,
        }
    }
}

/// The console sends its events to the child too.
pub(super) fn pass_on(_process_id: u32, _number: u8, _is_repeated: bool) {}

/// A code above 255, such as that of an exception, becomes 1.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
