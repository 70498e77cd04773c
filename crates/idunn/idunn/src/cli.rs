//! The `idunn` command line.
//!
//! This module dispatches the subcommands. Most concern a target, which is one service or static site. They do not
//! connect to the daemon: they read and update its files on disk. Each target has two configuration files: a recipe
//! (build instructions in its repository) and a binding (the operator's settings on this host).

pub(crate) mod arguments;
mod backup;
mod changes;
mod declarations;
mod delegate;
mod diagnostics;
mod doctor;
mod env;
mod follow;
mod init;
mod logs;
mod profile;
mod receive;
mod reports;
mod request_status;
mod requests;
mod restore;
mod run;
mod snapshot_requests;
mod status;
pub(crate) mod validate;

use crate::config::bindings::{BindingError, Bindings};
use crate::config::document::Problems;
use crate::daemon::{self, Drivers, NginxOptions, ServeError};
use crate::odin::OrderError;
use crate::source::SourceError;
use crate::store::{History, Incidents, ReleaseStore, StateStore, StoreError};
use arguments::{Arguments, Command, Output};
use clap::Parser;
use idunn_promotion::{CommandRejected, Operation};
use idunn_runtime::{Name, ParseNameError};
use std::io::{self, Write};
use std::process::ExitCode;

/// The exit code of a failed command.
pub(crate) const EXIT_FAILURE: u8 = 1;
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

/// Runs `idunn` with the arguments of this process.
pub fn main() -> ExitCode {
    match dispatch(Arguments::parse()) {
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
    let root = arguments.root()?;
    let ctx = Context::new(crate::system::paths::Paths::below(&root), arguments.node());
    if let Some(request) = delegate::request_for(&ctx, &arguments.command, as_json)? {
        return delegate::run(&ctx, &request);
    }
    match arguments.command {
        Command::Serve(options) => {
            runtime::logging::init(options.log_format, &options.log)
                .map_err(|error| CommandError::Other(error.to_string()))?;
            match daemon::serve(options.into_options(ctx.paths, arguments.node)?)? {}
        }
        Command::Up(up) => requests::up(&ctx, &up),
        Command::Down(down) => requests::request_change(Operation::Down, &ctx, &down),
        Command::Rollback(rollback) => restore::rollback(&ctx, &rollback),
        Command::Restart(restart) => requests::request_change(Operation::Restart, &ctx, &restart),
        Command::Init(options) => init::init(&ctx, &root, &options),
        // Odin is the service discovery server. It reports the readiness of the processes in the registry file.
        Command::Odin => crate::odin::server::run(&ctx.paths.registry())
            .map(|()| 0)
            .map_err(|error| CommandError::Other(runtime::error_chain(&*error))),
        Command::Cancel(options) => requests::cancel(&ctx, &options),
        // Abandons a deployment that is too far along to be cancelled.
        Command::Expire(options) => requests::expire(&ctx, &options),
        Command::Status { request: Some(id), .. } => request_status::print_request(&ctx, &id, as_json),
        // The flag `--incarnations` adds the status of each process (instance).
        Command::Status { target, incarnations: show_instances, request: None } => {
            status::print_status(&ctx, target.as_deref(), show_instances, as_json)
        }
        Command::Incidents { all } => status::print_incidents(&ctx, all, as_json),
        Command::Logs(logs) => logs::print_logs(&ctx, &logs),
        Command::Doctor(options) => doctor::doctor(&ctx, &options, as_json),
        Command::Validate { recipe: Some(recipe), binding, .. } => {
            validate::print_pair(&recipe, binding.as_deref(), &ctx.paths.bindings(), as_json)
        }
        Command::Validate { files, .. } => {
            let bindings = ctx.paths.bindings();
            let paths = if files.is_empty() { std::slice::from_ref(&bindings) } else { &files };
            validate::print_files(paths, &bindings, as_json)
        }
        Command::Run(options) => run::run(&ctx, options),
        Command::Backup(options) => backup::backup(&ctx, &options, as_json),
        Command::Restore(options) => restore::restore(&ctx, &options),
        Command::Reports(options) => reports::print_reports(&ctx, &options, as_json),
        Command::Apply(options) => changes::apply(&ctx, &options),
        Command::Env(command) => env::env(&ctx, command),
        Command::Receive(options) => receive::receive(&ctx, &root, &options),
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
    fn new(paths: crate::system::paths::Paths, node: String) -> Self {
        let nginx = NginxOptions { configuration: "".into(), pid_file: "".into(), error_log: "".into() };
        let beside_this_program = || std::env::current_exe().unwrap_or_default().with_file_name("idunn-keeper");
        let keeper = std::env::var_os("IDUNN_KEEPER").map_or_else(beside_this_program, Into::into);
        Self {
            release_store: ReleaseStore::new(&paths.state),
            // These drivers change no route, so the paths of nginx are left empty.
            drivers: Drivers::new(paths.clone(), keeper, nginx),
            state_store: StateStore::new(&paths.state),
            history: History::new(&paths.state, usize::MAX),
            incidents: Incidents::new(&paths.state, usize::MAX),
            bindings: Bindings::new(paths.bindings(), node),
            paths,
        }
    }

    /// Returns the record of a target and the release of its service, which may be down.
    fn deployed_service(
        &self,
        target: &str,
    ) -> Result<(idunn_promotion::TargetState, std::sync::Arc<crate::build::BuiltRelease>)> {
        let target = parse_name(target)?;
        let state = self.state_store.target(&target)?;
        let Some((current, state)) = state.as_ref().and_then(|state| state.current).zip(state) else {
            if self.bindings.of(&target)?.workload.driver == crate::config::binding::WorkloadDriver::StaticRelease {
                return Err(CommandError::Other(format!("{target} has no deployed service: it is a static site")));
            }
            return Err(CommandError::Other(format!(
                "{target} has no deployed service: `idunn up {target}` deploys one"
            )));
        };
        Ok((state, self.release_store.get(&target, &current.release.id)?))
    }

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

/// Converts an error without a variant of its own.
fn other(error: impl std::error::Error + 'static) -> CommandError {
    CommandError::Other(runtime::error_chain(&error))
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
