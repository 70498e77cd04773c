//! The standard streams and the terminal on Linux and macOS.

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::BorrowedFd;
use rustix::io::Errno;
use rustix::stdio::{stderr, stdin, stdout};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn read(buffer: &mut [u8]) -> io::Result<usize> {
    blocking(stdin(), PollFlags::IN, || rustix::io::read(stdin(), &mut *buffer))
}

pub(super) struct Writer(BorrowedFd<'static>);

impl Writer {
    pub(super) fn stdout() -> Self {
        Self(stdout())
    }

    pub(super) fn stderr() -> Self {
        Self(stderr())
    }

    pub(super) fn write_all(&mut self, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            data = &data[blocking(self.0, PollFlags::OUT, || rustix::io::write(self.0, data))?..];
        }
        Ok(())
    }
}

/// Repeats `call` until it completes. The parent process may have passed a file in non-blocking mode.
fn blocking(
    file: BorrowedFd<'_>,
    event: PollFlags,
    mut call: impl FnMut() -> rustix::io::Result<usize>,
) -> io::Result<usize> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => {
                let mut files = [PollFd::new(&file, event)];
                let _ = poll(&mut files, None);
                // macOS cannot poll some devices, such as /dev/tty.
                if files[0].revents().contains(PollFlags::NVAL) {
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
            result => return Ok(result?),
        }
    }
}

pub(super) fn window_size() -> Option<(u32, u32)> {
    let size = [stdin(), stdout()].into_iter().filter_map(|file| tcgetwinsize(file).ok()).find(|size| size.ws_col > 0);
    size.map(|size| (size.ws_col.into(), size.ws_row.into()))
}

/// Passes every key, including Ctrl-C, to the process until it is dropped.
pub(crate) struct RawMode {
    original: Termios,
}

impl RawMode {
    /// Returns `None` if standard input is not a terminal.
    pub(crate) fn enter() -> Option<Self> {
        let original = tcgetattr(stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal has been closed.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.original);
    }
}
