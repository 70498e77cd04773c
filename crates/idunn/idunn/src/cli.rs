//! The `idunn` command line.
//!
//! This module dispatches the subcommands. Most concern a target, which is one service or static site. They do not
//! connect to the daemon: they read and update its files on disk. Each target has two configuration files: a recipe
//! (build instructions in its repository) and a binding (the operator's settings on this host).

mod added_flags;
pub mod arguments;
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
pub mod validate;

use crate::config::bindings::{BindingError, Bindings};
use crate::config::document::Problems;
use crate::daemon::{self, Drivers, NginxOptions, ServeError};
use crate::odin::OrderError;
use crate::source::SourceError;
use crate::store::{History, Incidents, ReleaseStore, StateStore, StoreError};
use arguments::{Arguments, Command, Output};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Subcommand};
use idunn_promotion::{CommandRejected, Operation};
use idunn_runtime::{Name, ParseNameError};
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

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

// The subcommands that are not part of the public `Command`, which is exhaustive. A doc comment here would replace the
// program's description in `--help`.
#[derive(Subcommand)]
enum AddedCommand {
    /// Run a command in the sandbox of a service's running release
    ///
    /// The command gets the program's variables, secrets, working directory and state, and a terminal if this command
    /// has one. It is stopped with the program. While the program is down or crashing, the command holds the write
    /// lease itself. Exits with the command's exit code.
    Run(run::Run),
    /// Back up a service's state, or list or delete its snapshots
    ///
    /// A running service is restarted for the backup, with the same write pause as in a deployment. The command first
    /// waits for running jobs, unless `--no-wait` is given.
    Backup(backup::Backup),
    /// Replace a service's state with a snapshot, and keep the replaced state as another
    ///
    /// The recipe's `before_release` runs on the restored state. On a new host, restore before the first `idunn up`.
    Restore(restore::Restore),
    /// List the signed reports that allowed a target's deployments; `--output json` includes their bytes
    Reports(reports::Reports),
    /// Apply a changed binding, variables and secrets to the commit in service
    ///
    /// Unlike `idunn up`, it selects no new commit, so it does not undo a rollback. It starts a service that is down.
    Apply(arguments::Change),
    /// Change the variables and secrets of a program; `idunn apply` then applies them
    #[command(subcommand)]
    Env(env::Env),
    /// Accept a `git push` over SSH and deploy it; this is the forced command of a key in `authorized_keys`
    Receive(receive::Receive),
}

/// Runs `idunn` with the arguments of this process.
pub fn main() -> ExitCode {
    let command = added_flags::add_to(AddedCommand::augment_subcommands(Arguments::command()));
    exit_code(dispatch_matches(&command.get_matches()))
}

/// Handles the added flags and subcommands, and passes the others to [`dispatch`].
fn dispatch_matches(matches: &ArgMatches) -> Result<u8> {
    let root = &added_flags::root(matches)?;
    let node = matches.get_one("node").cloned().unwrap_or_else(crate::config::bindings::host_name);
    let ctx = Context::new(crate::system::paths::Paths::below(root), node);
    let as_json = matches.get_one("output") == Some(&Output::Json);
    if let Some(("status", flags)) = matches.subcommand()
        && let Some(id) = flags.get_one::<String>("request")
    {
        return request_status::print_request(&ctx, id, as_json);
    }
    if let Some(("validate", flags)) = matches.subcommand()
        && let Some(recipe) = flags.get_one::<PathBuf>("recipe")
    {
        let binding = flags.get_one::<PathBuf>("binding").map(PathBuf::as_path);
        return validate::print_pair(recipe, binding, &ctx.paths.bindings(), as_json);
    }
    if !matches.subcommand_name().is_some_and(AddedCommand::has_subcommand) {
        let arguments = Arguments::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
        return dispatch(Arguments { root: root.clone(), ..arguments });
    }
    match AddedCommand::from_arg_matches(matches).unwrap_or_else(|error| error.exit()) {
        AddedCommand::Run(options) => run::run(&ctx, options),
        AddedCommand::Backup(options) => backup::backup(&ctx, &options, as_json),
        AddedCommand::Restore(options) => restore::restore(&ctx, &options),
        AddedCommand::Reports(options) => reports::print_reports(&ctx, &options, as_json),
        AddedCommand::Apply(options) => changes::apply(&ctx, &options),
        AddedCommand::Env(command) => env::env(&ctx, command),
        AddedCommand::Receive(options) => receive::receive(&ctx, root, &options),
    }
}

/// Runs one of the subcommands in [`Command`].
pub fn run(arguments: Arguments) -> ExitCode {
    exit_code(dispatch(arguments))
}

fn exit_code(result: Result<u8>) -> ExitCode {
    match result {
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
    let ctx = Context::new(arguments.paths(), arguments.node());
    if let Some(request) = delegate::request_for(&ctx, &arguments.command, as_json)? {
        return delegate::run(&ctx, &request);
    }
    match arguments.command {
        Command::Serve(options) => {
            options.init_logging().map_err(|error| CommandError::Other(error.to_string()))?;
            match daemon::serve(options.into_options(ctx.paths, arguments.node)?)? {}
        }
        Command::Up(up) => requests::up(&ctx, &up),
        Command::Down(down) => requests::request_change(Operation::Down, &ctx, &down),
        Command::Rollback(rollback) => restore::rollback(&ctx, &rollback),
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
            let bindings = ctx.paths.bindings();
            let paths = if files.is_empty() { std::slice::from_ref(&bindings) } else { &files };
            validate::print_files(paths, &bindings, as_json)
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
