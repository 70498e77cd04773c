//! Runs a command that a test signals or types into.

use anyhow::{Context, Result, ensure};
use e2e::rental::timeout;
use e2e::until;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use test_support::ProcessGuard;

/// A running command with its combined output. It is killed when this is dropped.
pub(super) struct Background {
    process: ProcessGuard,
    output: Arc<Mutex<Vec<u8>>>,
    reader: Option<JoinHandle<()>>,
    /// The controlling side of the command's terminal.
    terminal: Option<File>,
}

impl Background {
    pub(super) fn start(mut command: Command) -> Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        Ok(Self::spawn(command, reader, None))
    }

    /// Starts the command on a terminal with 100 columns and 30 rows.
    pub(super) fn start_on_terminal(mut command: Command) -> Result<Self> {
        let terminal = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
        grantpt(&terminal)?;
        unlockpt(&terminal)?;
        tcsetwinsize(&terminal, Winsize { ws_col: 100, ws_row: 30, ws_xpixel: 0, ws_ypixel: 0 })?;
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = rustix::fs::open(ptsname(&terminal, Vec::new())?.as_c_str(), flags, Mode::empty())?;
        command.env("TERM", "vt100").stdin(device.try_clone()?).stdout(device.try_clone()?).stderr(device);
        Ok(Self::spawn(command, terminal.try_clone()?, Some(terminal)))
    }

    fn spawn(mut command: Command, mut source: impl Read + Send + 'static, terminal: Option<File>) -> Self {
        let output = Arc::new(Mutex::new(Vec::new()));
        let (process, sink) = (ProcessGuard::spawn(&mut command), output.clone());
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = source.read(&mut buffer) {
                sink.lock().extend(&buffer[..count]);
            }
        });
        Self { process, output, reader: Some(reader), terminal }
    }

    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&self.output.lock()).into_owned()
    }

    pub(super) fn wait_for_output(&self, expected: &str) -> Result<()> {
        let result = until(&format!("the output {expected:?}"), timeout(), || {
            let has_exited = self.reader.as_ref().is_none_or(JoinHandle::is_finished);
            let is_found = self.output().contains(expected);
            ensure!(is_found || !has_exited, "the command exited without printing {expected:?}");
            Ok(is_found)
        });
        result.with_context(|| self.output())
    }

    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.process.child()), signal)?)
    }

    /// Waits for the command to exit. Returns `None` if a signal killed it.
    pub(super) fn exit_code(&mut self) -> Result<Option<i32>> {
        let exited = until("the command to exit", timeout(), || Ok(self.process.child().try_wait()?.is_some()));
        exited.with_context(|| self.output())?;
        if let Some(reader) = self.reader.take() {
            reader.join().ok().context("the reader panicked")?;
        }
        Ok(self.process.child().wait()?.code())
    }

    pub(super) fn type_text(&self, text: &str) -> Result<()> {
        Ok(self.terminal()?.write_all(text.as_bytes())?)
    }

    pub(super) fn resize(&mut self, columns: u16, rows: u16) -> Result<()> {
        tcsetwinsize(self.terminal()?, Winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 })?;
        // The kernel signals only a process whose controlling terminal this is.
        self.signal(Signal::WINCH)
    }

    pub(super) fn is_terminal_raw(&self) -> Result<bool> {
        Ok(!tcgetattr(self.terminal()?)?.local_modes.contains(LocalModes::ICANON))
    }

    fn terminal(&self) -> Result<&File> {
        self.terminal.as_ref().context("the command has no terminal")
    }
}
