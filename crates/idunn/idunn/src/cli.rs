//! The `idunn` command line.
//!
//! This module dispatches the subcommands. Most concern a target, which is one service or static site. They do not
//! connect to the daemon: they read and update its files on disk. Each target has two configuration files: a recipe
//! (build instructions in its repository) and a binding (the operator's settings on this host).

pub mod arguments;
mod diagnostics;
mod doctor;
mod follow;
mod init;
mod logs;
mod profile;
mod requests;
mod status;
pub mod validate;

pub use crate::deprecated::cli::*;

use crate::config::bindings::{BindingError, Bindings};
use crate::config::document::Problems;
use crate::daemon::{self, Drivers, NginxOptions, ServeError};
use crate::odin::OrderError;
use crate::source::SourceError;
use crate::store::{History, Incidents, ReleaseStore, StateStore, StoreError};
use arguments::{Arguments, Command, Output};
use idunn_promotion::{CommandRejected, Operation};
use idunn_runtime::{Name, ParseNameError};
use std::io::{self, Write};
use std::process::ExitCode;
use validate::Format;

/// The exit code of a failed command.
pub const EXIT_FAILURE: u8 = 1;
/// The exit code when `idunn up` stops waiting while the deployment continues.
pub const EXIT_IN_PROGRESS: u8 = 3;

#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error(transparent)]
    Binding(#[from] BindingError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The target's current state does not allow the request.
    #[error(transparent)]
    Refused(#[from] CommandRejected),
    #[error(transparent)]
    Name(#[from] ParseNameError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// The services cannot be sorted by their dependencies, because of a cycle or a missing provider.
    #[error(transparent)]
    StartOrder(#[from] OrderError),
    /// A Git repository cannot be fetched or verified.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The validation errors of a recipe or binding.
    #[error(transparent)]
    InvalidConfig(#[from] Problems),
    #[error("{0}")]
    Other(String),
    #[error("cannot write to stdout")]
    Output(#[source] io::Error),
    #[error(transparent)]
    System(#[from] io::Error),
}

type Result<T> = std::result::Result<T, CommandError>;

/// Runs `idunn` with these arguments.
#[must_use]
pub fn run(arguments: Arguments) -> ExitCode {
    match dispatch(arguments) {
        Ok(code) => ExitCode::from(code),
        // The reader closed the pipe, as `head` does.
        Err(CommandError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", runtime::error_chain(&error));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// Runs the subcommand and returns its exit code.
fn dispatch(arguments: Arguments) -> Result<u8> {
    let as_json = arguments.output == Output::Json;
    let paths = arguments.paths();
    let nginx = NginxOptions { configuration: "".into(), pid_file: "".into(), error_log: "".into() };
    let ctx = Context {
        release_store: ReleaseStore::new(&paths.state),
        // These drivers only inspect services, so the paths of the helper that starts them and of nginx are left empty.
        drivers: Drivers::new(paths.clone(), "".into(), nginx),
        state_store: StateStore::new(&paths.state),
        history: History::new(&paths.state, usize::MAX),
        incidents: Incidents::new(&paths.state, usize::MAX),
        bindings: Bindings::new(paths.bindings(), arguments.node()),
        paths,
    };
    match arguments.command {
        Command::Serve(options) => {
            options.init_logging().map_err(|error| CommandError::Other(error.to_string()))?;
            match daemon::serve(options.into_options(ctx.paths, arguments.node)?)? {}
        }
        Command::Up(up) => requests::up(&ctx, &up),
        Command::Down(down) => requests::request_change(Operation::Down, &ctx, &down),
        Command::Rollback(rollback) => requests::request_change(Operation::Rollback, &ctx, &rollback),
        Command::Restart(restart) => requests::request_change(Operation::Restart, &ctx, &restart),
        Command::Init(options) => init::init(&ctx, &arguments.root, &options),
        // Odin is the service discovery server. It reports the readiness of the processes in the registry file.
        Command::Odin => crate::odin::server::run(&ctx.paths.registry())
            .map(|()| 0)
            .map_err(|error| CommandError::Other(runtime::error_chain(&*error))),
        Command::Cancel(options) => requests::cancel(&ctx, &options),
        // Abandons a deployment that is too far along to be cancelled.
        Command::Expire(options) => requests::expire(&ctx, &options),
        // The flag `--incarnations` adds the status of each process (instance).
        Command::Status { target, incarnations: show_instances } => {
            status::print_status(&ctx, target.as_deref(), show_instances, as_json)
        }
        Command::Incidents { all } => status::print_incidents(&ctx, all, as_json),
        Command::Logs(logs) => logs::print_logs(&ctx, &logs),
        Command::Doctor(options) => doctor::doctor(&ctx, &options, as_json),
        Command::Validate { files } => {
            let format = if as_json { Format::Json } else { Format::Human };
            let bindings = ctx.paths.bindings();
            let report =
                validate::validate(if files.is_empty() { std::slice::from_ref(&bindings) } else { &files }, &bindings);
            print(&report.text(format))?;
            Ok(report.exit_code())
        }
    }
}

/// The stores and drivers that commands use.
struct Context {
    paths: crate::system::paths::Paths,
    /// The durable state of each target, which the daemon polls for requests.
    state_store: StateStore,
    /// Finished deployments and restarts.
    history: History,
    /// The log of problems that need an operator, such as crash loops.
    incidents: Incidents,
    /// The operator's configuration of each target.
    bindings: Bindings,
    release_store: ReleaseStore,
    drivers: Drivers,
}

impl Context {
    /// Whether the daemon is running.
    fn daemon_is_running(&self) -> bool {
        self.state_store.has_daemon()
    }
}

/// Writes to standard output.
fn print(text: &str) -> Result<()> {
    let mut output = io::stdout().lock();
    output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(CommandError::Output)
}

fn parse_name(text: &str) -> Result<Name> {
    Ok(text.parse()?)
}

/// Formats an age, such as `5m` or `3d`.
fn format_age(millis: u64) -> String {
    let seconds = millis / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}
