//! Runs a trial run in a helper process, which isolates itself and then starts and checks the program.
//!
//! The supervisor cannot do this itself: it must stay in the host's network, and a process with several threads cannot
//! enter a user namespace. The helper's standard input is a socket on which it sends each [`Message`] as a line of JSON.
//! The supervisor shuts that socket down to stop the helper.

use super::child::Child;
use super::control::reply;
use super::health::DefaultCheck;
use super::startup::Startup;
use super::{Config, FAST_POLL_INTERVAL, Result, SUBCOMMAND};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The first argument after [`SUBCOMMAND`] that runs [`run_helper`].
pub(super) const TRIAL_ARGUMENT: &str = "--trial";

/// The result of a trial run that has not failed.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The program became healthy, or the supervisor stopped it first.
    Ended,
    /// Nothing ran, because the host cannot isolate it for this reason.
    Skipped(String),
}

#[derive(Serialize, Deserialize)]
enum Message {
    Waiting(String),
    Failed(String),
    Finished(Outcome),
}

/// Runs the helper on `state_dir`. No process of the trial run survives this call.
pub(super) fn run(startup: &Startup<'_>, state_dir: &Path) -> Result<Outcome> {
    let (connection, helper_end) = UnixStream::pair()?;
    connection.set_read_timeout(Some(FAST_POLL_INTERVAL))?;
    let mut descendants = Child::without_program(startup.config, None)?;
    descendants.spawn_task(
        Command::new("/proc/self/exe")
            .args([SUBCOMMAND, TRIAL_ARGUMENT])
            .arg(serde_json::to_string(startup.config)?)
            .arg(state_dir)
            .stdin(OwnedFd::from(helper_end))
            .process_group(0),
    )?;
    let mut reader = BufReader::new(&connection);
    // A read that times out leaves the beginning of a message here.
    let mut line = Vec::new();
    loop {
        if !(startup.may_continue)(Duration::ZERO) {
            connection.shutdown(Shutdown::Write)?;
        }
        match reader.read_until(b'\n', &mut line) {
            Ok(0) => return Err("the process that monitored it was killed".into()),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }
        match serde_json::from_slice(&line)? {
            Message::Waiting(detail) => (startup.report)(&detail),
            Message::Failed(cause) => return Err(cause.into()),
            Message::Finished(outcome) => return Ok(outcome),
        }
        line.clear();
    }
}

/// The helper's main function. The process must be single-threaded.
pub(super) fn run_helper(config: &str, state_dir: &Path) -> Result<()> {
    let config: Config = serde_json::from_str(config)?;
    let supervisor = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let message = match isolate_and_start(&config, state_dir, &supervisor) {
        Ok(outcome) => Message::Finished(outcome),
        Err(error) => Message::Failed(runtime::error_chain(&*error)),
    };
    Ok(reply(&supervisor, &message)?)
}

fn isolate_and_start(config: &Config, state_dir: &Path, supervisor: &UnixStream) -> Result<Outcome> {
    if let Some(isolation) = &config.trial_isolation
        && let Err(error) = isolation.enter(state_dir)
    {
        return Ok(Outcome::Skipped(runtime::error_chain(&error)));
    }
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    let startup = Startup {
        config,
        // If the supervisor has exited, `may_continue` ends the start.
        report: &|detail| drop(reply(supervisor, &Message::Waiting(detail.to_owned()))),
        may_continue: &|interval| stays_open(supervisor, interval),
    };
    if startup.run_before_release(Some(state_dir))? {
        let mut child = Child::spawn(config, &config.program.command, Some(state_dir))?;
        startup.wait_until_healthy(&mut child, DefaultCheck::FirstRequest)?;
        child.stop(config.stop_timeout());
    }
    Ok(Outcome::Ended)
}

/// Waits for at most `interval`, and returns false if the peer has shut the connection down.
fn stays_open(mut connection: &UnixStream, interval: Duration) -> bool {
    let result = connection.set_read_timeout(Some(interval)).and_then(|()| connection.read(&mut [0]));
    result.is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted))
}
