//! Runs a login shell on a pseudo-terminal.

use rustix::fs::OFlags;
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, Winsize};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The shell and home directory of root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Login {
    pub shell: PathBuf,
    pub home: PathBuf,
}

impl Login {
    /// Finds root in the content of `/etc/passwd`.
    pub(super) fn from_passwd(passwd: &str) -> Self {
        let entry = passwd.lines().find(|line| line.starts_with("root:")).unwrap_or_default();
        let field = |index, default| entry.split(':').nth(index).filter(|field| !field.is_empty()).unwrap_or(default);
        Self { shell: field(6, "/bin/sh").into(), home: field(5, "/").into() }
    }
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub columns: u16,
    pub rows: u16,
}

/// The master end of a pseudo-terminal. Dropping it sends SIGHUP to the shell.
pub(super) struct Pty(AsyncFd<OwnedFd>);

impl Pty {
    pub(super) fn spawn(login: &Login, size: Size) -> io::Result<(Self, Child)> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = pty::openpt(flags)?;
        pty::unlockpt(&master)?;
        let slave = pty::ioctl_tiocgptpeer(&master, flags)?;
        let mut modes = termios::tcgetattr(&slave)?;
        modes.input_modes |= termios::InputModes::IUTF8;
        termios::tcsetattr(&slave, termios::OptionalActions::Now, &modes)?;
        rustix::fs::fcntl_setfl(&master, OFlags::NONBLOCK)?;
        #[expect(deprecated, reason = "the replacement is unsafe, and an `OwnedFd` cannot change its descriptor")]
        let pty = Self(AsyncFd::new(master)?);
        pty.resize(size)?;
        // `setsid -c` makes stdin the controlling terminal, which would need unsafe code in this process.
        let child = Command::new("setsid")
            .arg("-c")
            .arg(&login.shell)
            .arg("-l")
            .current_dir(&login.home)
            .env_clear()
            .envs([("HOME", &login.home), ("SHELL", &login.shell)])
            .envs([("USER", "root"), ("LOGNAME", "root"), ("PATH", SEARCH_PATH)])
            .envs([("TERM", "xterm-256color"), ("LANG", "C.UTF-8")])
            .stdin(slave.try_clone()?)
            .stdout(slave.try_clone()?)
            .stderr(slave)
            .spawn()?;
        Ok((pty, child))
    }

    pub(super) fn resize(&self, size: Size) -> io::Result<()> {
        let size = Winsize { ws_col: size.columns, ws_row: size.rows, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(termios::tcsetwinsize(self.0.get_ref(), size)?)
    }

    /// Waits for output. Fails with EIO once no process has the terminal open.
    pub(super) async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(Interest::READABLE, |_| self.try_read(buffer)).await
    }

    /// Reads output without waiting.
    pub(super) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(self.0.get_ref(), buffer)?)
    }

    pub(super) async fn write(&self, input: &[u8]) -> io::Result<usize> {
        self.0.async_io(Interest::WRITABLE, |master| Ok(rustix::io::write(master, input)?)).await
    }
}
