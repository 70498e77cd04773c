//! `socialweb-computer`: virtual Kubernetes clusters whose nodes scale to zero.

mod arguments;
mod commands;
mod kubeconfig;
mod output;
mod paths;
mod remote;
mod serve;

use arguments::run::RunCommand;
use arguments::{Arguments, Command};
use clap::{CommandFactory, Parser};
use std::num::NonZero;
use std::process::ExitCode;

/// Configured in `.cargo/config.toml`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if let Some(code) = guest_agent::run_if_invoked() {
        return code;
    }
    os_linux::memory::limit_heaps(std::thread::available_parallelism().map_or(1, NonZero::get));
    let arguments = Arguments::parse();
    match run(arguments) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    let output = arguments.output;
    match arguments.command {
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "socialweb-computer", &mut script);
            output::write_line(String::from_utf8_lossy(&script).trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Version => commands::version(output),
        Command::Serve(options) => {
            // Best effort: `SCHED_BATCH` keeps woken controllers from preempting request handlers.
            let _ = os_linux::sched::set_batch_policy();
            block_on(serve::run(&arguments.paths, *options))
        }
        Command::Bidder(command) => block_on(commands::bidder::run(&arguments.paths, output, command)),
        Command::Run(RunCommand::Bidder(options)) => block_on(serve::bidder::run(&arguments.paths, *options)),
        Command::Run(RunCommand::Relay(options)) => block_on(commands::relay::run(output, *options)),
        Command::Run(RunCommand::Request(options)) => {
            block_on(commands::request::run(&arguments.paths, output, *options))
        }
        Command::Run(RunCommand::Service(options)) => serve::service::run(&arguments.paths, &options),
        Command::Service(command) => commands::service::run(&arguments.paths, output, command),
        Command::Cluster(options) => block_on(commands::cluster::run(&arguments.paths, output, *options)),
        Command::Secret(options) => block_on(commands::secret::run(&arguments.paths, output, *options)),
        Command::Workspace(command) => block_on(commands::cluster::workspace::run(&arguments.paths, output, command)),
        Command::Login(options) => block_on(commands::login::login(&arguments.paths, output, options)),
        Command::Logout(options) => block_on(commands::login::logout(output, options)),
        Command::Whoami(flags) => block_on(commands::login::whoami(output, flags)),
        Command::Vouch(options) => block_on(commands::trust::vouch(output, *options)),
        Command::Identity(options) => block_on(commands::trust::identity(output, *options)),
        Command::Policy(command) => commands::trust::policy(output, command),
        Command::Dev(command) => block_on(commands::dev::run(&arguments.paths, output, command)),
        Command::Account(command) => block_on(commands::account::run(&arguments.paths, output, command)),
        Command::GuestImage(command) => commands::guest_image::run(&arguments.paths, output, command),
        Command::Image(command) => commands::image::run(&arguments.paths, output, command),
        Command::Ingress(command) => block_on(commands::ingress::run(&arguments.paths, output, command)),
        Command::Backup(options) => block_on(commands::backup::backup(&arguments.paths, output, options)),
        Command::Restore(options) => block_on(commands::backup::restore(&arguments.paths, output, options)),
        Command::Key(command) => block_on(commands::key::run(&arguments.paths, output, command)),
        Command::Store(command) => block_on(commands::store::run(&arguments.paths, output, command)),
        Command::Pki(command) => block_on(commands::pki::run(&arguments.paths, output, command)),
        Command::Status => block_on(commands::status::run(&arguments.paths, output)),
        Command::PrepareHost(options) => block_on(commands::prepare_host::run(&arguments.paths, output, options)),
        Command::RefreshKernel(flags) => commands::refresh_kernel::run(&arguments.paths, output, &flags),
        Command::CheckHost(options) => block_on(commands::check_host::run(&arguments.paths, output, options)),
    }
}

/// Number of task polls between two checks for I/O events and for tasks from other threads. With tokio's default of 61,
/// a busy cluster delays the requests of other clusters by several milliseconds.
const EVENT_INTERVAL: u32 = 4;

fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .event_interval(EVENT_INTERVAL)
        .global_queue_interval(EVENT_INTERVAL)
        .build()?
        .block_on(future)
}
