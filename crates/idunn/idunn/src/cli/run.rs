//! `idunn run`: runs a command under the supervisor of a service's admitted process. While the program is down or
//! crashing, the command gets a standalone sandbox, which holds the lock of the write lease.
//!
//! The sandbox never gets this process's own standard streams, which it could keep and use later. It gets pipes or a new
//! pseudoterminal, and this process copies the data.

use super::snapshot_requests::{LOCK_POLL_INTERVAL, LOCK_TIMEOUT, try_lock_lease};
use super::{CommandError, Context, EXIT_FAILURE, Result, other};
use crate::fleet::claims::check_unclaimed;
use crate::state::access::Access;
use crate::util::text::sanitize;
use crate::workload::ProcessExit;
use crate::workload::standalone::Standalone;
use crate::workload::supervisor::control::{self, Completion, Invocation};
use crate::workload::{Observed, Workload};
use clap::Args;
use idunn_runtime::{Digest, Name};
use os_linux::termination::Termination;
use rustix::fs::{Mode, fchmod};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::BorrowedFd;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A command that a signal ended exits with this plus the signal's number, as in shells.
const EXIT_SIGNAL_BASE: i32 = 128;
const WINDOW_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for more output after the command has exited. A detached descendant may keep the stream open.
const OUTPUT_LINGER: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Run {
    /// The target
    target: String,
    /// The program and its arguments, in which `${APP_DIRECTORY}` and `${STATE_DIRECTORY}` are replaced
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

pub(super) fn run(ctx: &Context, options: Run) -> Result<u8> {
    let (state, built) = ctx.deployed_service(&options.target)?;
    let target = &state.target;
    let refuse = |cause: &str| CommandError::Other(format!("cannot run a command in {target}: {cause}"));
    if built.plan.recipe().program.is_none() {
        return Err(refuse("only a `[program]` has a supervisor that runs commands"));
    }
    let sandbox = Sandbox::find(ctx, target).map_err(|error| refuse(&runtime::error_chain(&error)))?;
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let streams = if has_terminal { Streams::terminal()? } else { Streams::pipes()? };
    let terminal = has_terminal.then(|| std::env::var("TERM").unwrap_or_else(|_| "dumb".to_owned()));
    let invocation = Invocation { arguments: options.command, terminal };
    let connection =
        sandbox.run(invocation, streams.remote.each_ref().map(AsFd::as_fd)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                refuse(&format!("its supervisor has no control socket; run `idunn restart {target}`"))
            }
            _ => refuse(&error.to_string()),
        })?;

    let raw_mode = has_terminal.then(|| RawMode::enter(&streams.input)).transpose()?;
    let relays = streams.relay();
    let completion = control::receive(connection);
    relays.into_iter().for_each(Relay::finish);
    drop(raw_mode);
    let exit_status = match completion {
        Ok(Completion::Exited(exit_status)) => exit_status,
        Ok(Completion::Stopped(exit_status)) => {
            eprintln!("idunn: the program of {target} was stopped, and the command with it");
            exit_status
        }
        Ok(Completion::Refused(reason)) => return Err(refuse(&sanitize(&reason))),
        Err(_) => return Err(CommandError::Other(format!("the process of {target} exited, and the command with it"))),
    };
    Ok(match exit_status {
        ProcessExit::Code(code) => u8::try_from(code).unwrap_or(EXIT_FAILURE),
        ProcessExit::Signal(signal) => u8::try_from(EXIT_SIGNAL_BASE.saturating_add(signal)).unwrap_or(EXIT_FAILURE),
        ProcessExit::Unknown => EXIT_FAILURE,
    })
}

/// The sandbox in which a command runs.
enum Sandbox {
    Supervisor(Arc<dyn Workload>, Digest),
    /// A program without state has no lease.
    Standalone {
        sandbox: Standalone,
        lease_lock: Option<File>,
    },
}

impl Sandbox {
    fn find(ctx: &Context, target: &Name) -> Result<Self> {
        let started = Instant::now();
        loop {
            let (state, built) = ctx.deployed_service(target.as_str())?;
            if state.deployment.as_ref().is_some_and(|tx| tx.has_taken_over() && tx.phase.is_advancing()) {
                return Err(CommandError::Other(format!(
                    "its process is being replaced; see `idunn status {target}`, and try again"
                )));
            }
            let driver = ctx.drivers.workload(built.plan.binding()).map_err(other)?;
            if let Some(instance) = state.serving().map(|current| current.backend.instance)
                && state.controlling_transaction().is_none()
                && matches!(driver.observe(&instance), Ok(Observed::Running(_)))
            {
                return Ok(Self::Supervisor(driver, instance));
            }
            let needs_lease = built.plan.recipe().needs_write_lease();
            let lease_lock = if needs_lease { try_lock_lease(ctx, &built)? } else { None };
            if lease_lock.is_some() && state.is_down() {
                check_unclaimed(&ctx.paths, target).map_err(CommandError::Other)?;
            }
            if lease_lock.is_some() || !needs_lease {
                return Ok(Self::Standalone {
                    sandbox: ctx.drivers.standalone(&built, Access::ReadWrite)?,
                    lease_lock,
                });
            }
            if started.elapsed() >= LOCK_TIMEOUT {
                return Err(CommandError::Other(format!(
                    "another command or a starting process holds the write lease; try again, or run `idunn down {target}` first"
                )));
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
    }

    fn run(&self, invocation: Invocation, streams: [BorrowedFd<'_>; 3]) -> io::Result<UnixStream> {
        match self {
            Self::Supervisor(driver, instance) => control::run(&**driver, instance, invocation, &streams),
            Self::Standalone { sandbox, lease_lock } => {
                let descriptors: Vec<_> = streams.into_iter().chain(lease_lock.as_ref().map(AsFd::as_fd)).collect();
                sandbox.run(&invocation, &descriptors)
            }
        }
    }
}

/// Both ends of a command's standard streams.
struct Streams {
    /// The command's standard input, output and error.
    remote: [OwnedFd; 3],
    input: File,
    output: File,
    /// A terminal has no separate stream for errors.
    errors: Option<File>,
}

impl Streams {
    fn pipes() -> io::Result<Self> {
        let ((remote_input, input), (output, remote_output), (errors, remote_errors)) =
            (io::pipe()?, io::pipe()?, io::pipe()?);
        let remote: [OwnedFd; 3] = [remote_input.into(), remote_output.into(), remote_errors.into()];
        // The command runs as another user, and may open its streams again as `/dev/stdout`.
        remote.iter().try_for_each(|pipe| fchmod(pipe, Mode::from_raw_mode(0o666)))?;
        let [input, output, errors] = [OwnedFd::from(input), output.into(), errors.into()].map(File::from);
        Ok(Self { remote, input, output, errors: Some(errors) })
    }

    fn terminal() -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = File::from(openpt(flags)?);
        unlockpt(&master)?;
        let slave = ioctl_tiocgptpeer(&master, flags)?;
        tcsetwinsize(&master, tcgetwinsize(io::stdout())?)?;
        let remote = [slave.try_clone()?, slave.try_clone()?, slave];
        Ok(Self { remote, input: master.try_clone()?, output: master, errors: None })
    }

    /// Closes the command's ends and starts copying. Returns the relays of its output.
    fn relay(self) -> Vec<Relay> {
        let Self { remote, mut input, output, errors } = self;
        drop(remote);
        // An error means that the command has closed its input.
        std::thread::spawn(move || copy(io::stdin(), &mut input, &|_| ()));
        let errors = errors.map(|errors| Relay::start(errors, io::stderr()));
        errors.into_iter().chain([Relay::start(output, io::stdout())]).collect()
    }
}

/// A thread that copies one output stream of the command.
struct Relay {
    thread: JoinHandle<io::Result<()>>,
    is_writing: Arc<AtomicBool>,
}

impl Relay {
    fn start(from: File, to: impl Write + Send + 'static) -> Self {
        let is_writing = Arc::<AtomicBool>::default();
        let flag = is_writing.clone();
        let thread = std::thread::spawn(move || copy(from, to, &|writing| flag.store(writing, Ordering::Relaxed)));
        Self { thread, is_writing }
    }

    /// Waits for the end of the stream. Time spent on a slow reader of this process's output does not count.
    fn finish(self) {
        let mut idle_since = Instant::now();
        while !self.thread.is_finished() && idle_since.elapsed() < OUTPUT_LINGER {
            std::thread::sleep(Duration::from_millis(2));
            if self.is_writing.load(Ordering::Relaxed) {
                idle_since = Instant::now();
            }
        }
    }
}

/// Copies without buffering, so that prompts appear. Tells `on_write` when a write begins and ends.
fn copy(mut from: impl Read, mut to: impl Write, on_write: &dyn Fn(bool)) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result?,
        };
        on_write(true);
        to.write_all(&buffer[..length]).and_then(|()| to.flush())?;
        on_write(false);
    }
}

/// Passes every key and the window size on to the command's terminal. Dropping it restores this terminal's settings.
struct RawMode(Termios);

impl RawMode {
    /// Must be called before any thread is spawned.
    fn enter(master: &File) -> io::Result<Self> {
        let (original, termination, master) = (tcgetattr(io::stdin())?, Termination::catch()?, master.try_clone()?);
        let (mut raw, on_signal) = (original.clone(), Self(original.clone()));
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        std::thread::spawn(move || {
            termination.wait();
            drop(on_signal);
            std::process::exit(EXIT_FAILURE.into());
        });
        std::thread::spawn(move || {
            while tcgetwinsize(io::stdout()).and_then(|size| tcsetwinsize(&master, size)).is_ok() {
                std::thread::sleep(WINDOW_POLL_INTERVAL);
            }
        });
        Ok(Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
