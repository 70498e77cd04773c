//! Sends a command to the daemon when the invoking user cannot access Idunn's records.

use super::arguments::Command;
use super::logs::escape_controls;
use super::{CommandError, Context, Result, parse_name, print};
use crate::delegation::{Action, Reply, Request, Wait};
use crate::workload::supervisor::control::reply;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

/// Returns whether the invoking user is neither root nor the daemon's user.
pub(super) fn is_other_user(ctx: &Context) -> bool {
    let uid = rustix::process::geteuid();
    !uid.is_root() && ctx.paths.state.metadata().is_ok_and(|metadata| metadata.uid() != uid.as_raw())
}

/// Returns the request for a command that the daemon must run for this user.
pub(super) fn request_for(ctx: &Context, command: &Command, as_json: bool) -> Result<Option<Request>> {
    if !is_other_user(ctx) {
        return Ok(None);
    }
    let only_reads = matches!(command, Command::Status { .. } | Command::Logs(_));
    if only_reads && File::open(ctx.paths.state.join("control.cc")).is_ok() {
        return Ok(None);
    }
    let wait = |no_wait: bool, seconds| Wait((!no_wait).then_some(seconds));
    let refuse = |fix: &str| Err(CommandError::Other(format!("only the daemon's user can do that: {fix}")));
    let (target, action) = match command {
        Command::Up(up) => (&up.selector, Action::Up { again: up.again, wait: wait(up.no_wait, up.timeout_seconds) }),
        Command::Restart(change) => (&change.target, Action::Restart(wait(change.no_wait, change.timeout_seconds))),
        Command::Rollback(_) => return refuse("revert the commit, and deploy that"),
        Command::Status { request: Some(_), .. } => return Ok(None),
        Command::Status { target: Some(target), .. } => (target, Action::Status { as_json }),
        Command::Status { target: None, .. } => return refuse("name a target whose `deploy.users` lists you"),
        Command::Logs(logs) if logs.follow => return refuse("remove `--follow`"),
        Command::Logs(logs) => (
            &logs.target,
            Action::Logs { only_build: logs.build, only_service: logs.service, max_kibibytes: logs.most },
        ),
        _ => return Ok(None),
    };
    Ok(Some(Request { target: parse_name(target)?, action }))
}

/// Prints the command's output, and returns its exit code.
pub(super) fn run(ctx: &Context, request: &Request) -> Result<u8> {
    // The output may reach a terminal through SSH.
    let (code, errors) = send(ctx, request, |text| print(&escape_controls(text)))?;
    errors.lines().for_each(|line| eprintln!("{}", escape_controls(line)));
    Ok(code)
}

/// Passes the command's output to `on_output`, and returns its exit code and standard error.
pub(super) fn send(
    ctx: &Context,
    request: &Request,
    mut on_output: impl FnMut(&str) -> Result<()>,
) -> Result<(u8, String)> {
    let socket = ctx.paths.delegation_socket();
    let connection = UnixStream::connect(&socket).map_err(|error| {
        CommandError::Other(format!(
            "cannot reach the daemon at {}: {error}; check that `idunn serve` runs",
            socket.display()
        ))
    })?;
    // A daemon that refuses the connection closes it early, and its reply has the reason.
    let _ = reply(&connection, request);
    for line in BufReader::new(&connection).lines() {
        match serde_json::from_str(&line?).map_err(super::other)? {
            Reply::Output(text) => on_output(&text)?,
            Reply::Exit { code, errors } => return Ok((code, errors)),
        }
    }
    Err(CommandError::Other(format!(
        "the daemon stopped; a deployment continues, see `idunn status {}`",
        request.target
    )))
}
