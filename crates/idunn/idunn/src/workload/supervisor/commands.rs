//! Runs the one-off commands that arrive on a supervisor's control socket.

use super::activity::{Activity, Work};
use super::child::{Child, signal_group};
use super::control::{Completion, MAX_COMMANDS, PendingCommand, reply};
use super::{Result, SUBCOMMAND};
use crate::workload::ProcessExit;
use rustix::net::{RecvFlags, recv};
use rustix::process::{Pid, Signal};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use tokio::signal::unix::{SignalKind, signal};

/// The first argument after [`SUBCOMMAND`] that runs [`exec_on_terminal`].
pub(super) const TERMINAL_ARGUMENT: &str = "--terminal";

/// The commands that are running. Each is a process group of a [`Child`].
pub(super) struct Commands {
    activity: Activity,
    running: Vec<RunningCommand>,
}

struct RunningCommand {
    group: Pid,
    client: UnixStream,
    _work: Work,
}

impl Commands {
    pub(super) fn new(activity: Activity) -> Self {
        Self { activity, running: Vec::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn start(&mut self, child: &mut Child, command: PendingCommand) {
        let PendingCommand { invocation, streams, client, .. } = command;
        let [input, output, errors] = streams;
        let mut errors = File::from(errors);
        if let Some(advice) = child.relative_path_advice(&invocation.arguments) {
            // The client may have exited.
            let _ = writeln!(errors, "idunn: {advice}");
        }
        let mut command = match &invocation.terminal {
            Some(terminal) => {
                let helper = ["/proc/self/exe", SUBCOMMAND, TERMINAL_ARGUMENT].map(str::to_owned);
                let mut command = child.command(&[&helper, &invocation.arguments[..]].concat());
                command.env("TERM", terminal);
                command
            }
            None => {
                let mut command = child.command(&invocation.arguments);
                command.process_group(0);
                command
            }
        };
        let started: Result<Pid> = match self.running.len() {
            _ if has_disconnected(&client) => return,
            MAX_COMMANDS.. => Err(format!("{MAX_COMMANDS} commands are already running").into()),
            _ => child.spawn_task(command.stdin(input).stdout(output).stderr(errors)),
        };
        match started {
            Ok(group) => self.running.push(RunningCommand { group, client, _work: self.activity.begin() }),
            Err(error) => drop(reply(&client, &Completion::Refused(error.to_string()))),
        }
    }

    /// Reports the commands that have exited, and kills those whose client is gone. The child must have been reaped.
    pub(super) fn collect(&mut self, child: &mut Child, completion: fn(ProcessExit) -> Completion) {
        self.running.retain(|RunningCommand { group, client, .. }| {
            let exit_status = child.take_task_exit(*group);
            match exit_status {
                // The client may have exited.
                Some(exit_status) => drop(reply(client, &completion(exit_status))),
                None if has_disconnected(client) => signal_group(*group, Signal::KILL),
                None => {}
            }
            exit_status.is_none()
        });
    }
}

/// Makes standard input the controlling terminal of a new session, and executes the command in it.
pub(super) fn exec_on_terminal(program: &str, arguments: &[String]) -> ExitCode {
    /// The exit code when a command cannot be run, as in shells.
    const EXIT_NOT_FOUND: u8 = 127;
    let attached = rustix::process::setsid().and_then(|_| rustix::process::ioctl_tiocsctty(io::stdin()));
    let prepared = attached.map_err(io::Error::from).and_then(|()| stop_ignoring_terminal_signals());
    let error = prepared.err().unwrap_or_else(|| Command::new(program).args(arguments).exec());
    eprintln!("idunn: cannot run {program}: {error}");
    ExitCode::from(EXIT_NOT_FOUND)
}

/// Gives the signals of a terminal their default action in the next program. A daemon that a script started with `&` or
/// `nohup` ignores them, and its descendants inherit that. `exec` keeps an ignored signal, but resets a handled one.
fn stop_ignoring_terminal_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    let kinds = [SignalKind::interrupt(), SignalKind::quit(), SignalKind::hangup()];
    kinds.into_iter().try_for_each(|kind| signal(kind).map(drop))
}

fn has_disconnected(client: &UnixStream) -> bool {
    !matches!(recv(client, &mut [0], RecvFlags::DONTWAIT), Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR))
}
