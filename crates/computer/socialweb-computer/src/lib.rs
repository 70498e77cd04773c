//! The commands of `socialweb-computer`. This is a library so that tests can start a server from its flags.

mod arguments;
mod command_line;
mod commands;
mod executor;
mod local_server;
mod serve;

pub use command_line::{bidder_config, server_config};

use arguments::bidder::{BidderArguments, BidderCommand};
use arguments::{AdminCommand, Command, GlobalFlags, HostCommand, MarketCommand, RelayCommand};
use executor::{block_on, block_on_server};
use output::Format;
use paths::Paths;
use socialweb::{account_names, kubeconfig, output, paths, remote};
use std::num::NonZero;
use std::process::ExitCode;

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    if let Some(code) = guest_agent::run_if_invoked().or_else(microvm::run_switch_if_invoked) {
        return code;
    }
    os_linux::memory::limit_heaps(std::thread::available_parallelism().map_or(1, NonZero::get));
    socialweb::program::set_local_server(&local_server::ThisHost);
    let (GlobalFlags { paths, output }, command) =
        arguments::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    socialweb::program::exit_code(run(&paths, output, command))
}

fn run(paths: &Paths, output: Format, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Client(command) => block_on(socialweb::commands::run(paths, output, command)),
        Command::Vm(options) => block_on(commands::vm::run(paths, output, *options)),
        Command::Expose(options) => block_on(commands::ingress_relay::expose(output, *options)),
        Command::Market(MarketCommand::Vouch(options)) => block_on(commands::trust::vouch(paths, output, *options)),
        Command::Market(MarketCommand::Identity(options)) => {
            block_on(commands::trust::identity(paths, output, *options))
        }
        Command::Market(MarketCommand::SignIn(options)) => {
            block_on(commands::sign_in::sign_in(paths, output, *options))
        }
        Command::Market(MarketCommand::SignOut(flags)) => block_on(commands::sign_in::sign_out(paths, output, *flags)),
        Command::Market(MarketCommand::Policy(command)) => commands::trust::policy(output, command),
        Command::Bidder(BidderArguments { state_dir, command }) => match command {
            BidderCommand::Run(options) => block_on_server(serve::bidder::run(paths, *options)),
            BidderCommand::Control(command) => {
                block_on(commands::bidder::run(&state_dir.apply(paths)?, output, command))
            }
            BidderCommand::Image(command) => commands::guest_image::run(paths, output, command),
        },
        Command::Requester(command) => block_on_server(commands::requester::run(paths, output, command)),
        Command::Serve(command) => {
            serve::withhold_capabilities_from_children();
            // Best effort: `SCHED_BATCH` keeps woken controllers from preempting request handlers.
            let _ = os_linux::sched::set_batch_policy();
            block_on_server(serve::run(paths, *command))
        }
        Command::Relay(RelayCommand::Link(options)) => block_on_server(commands::relay::run(output, *options)),
        Command::Relay(RelayCommand::Ingress(options)) => {
            block_on_server(commands::ingress_relay::run(output, *options))
        }
        Command::Relay(RelayCommand::Atproto(flags)) => {
            block_on_server(commands::atproto_relay::run(paths, output, *flags))
        }
        Command::Service(command) => commands::service::run(paths, output, command),
        Command::Console(options) => block_on(commands::console::run(paths, output, options)),
        Command::Doctor(options) => block_on(commands::doctor::run(paths, output, options)),
        Command::Cloud(command) => block_on(commands::cloud::run(paths, output, command)),
        Command::Host(HostCommand::Check(options)) => block_on(commands::check_host::run(paths, output, options)),
        Command::Host(HostCommand::Prepare(options)) => block_on(commands::prepare_host::run(paths, output, options)),
        Command::Host(HostCommand::RefreshKernel(flags)) => commands::refresh_kernel::run(paths, output, &flags),
        Command::Admin(command) => match command {
            AdminCommand::Account(command) => block_on(commands::account::run(paths, output, command)),
            AdminCommand::Usage(options) => block_on(commands::usage::run(paths, output, options)),
            AdminCommand::Abuse(command) => block_on(commands::abuse::run(paths, output, command)),
            AdminCommand::Image(command) => commands::image::run(paths, output, command),
            AdminCommand::Ingress(command) => block_on(commands::ingress::run(paths, output, command)),
            AdminCommand::Bidder(command) => block_on(commands::admitted_bidders::run(paths, output, command)),
            AdminCommand::Backup(options) => block_on(commands::backup::backup(paths, output, options)),
            AdminCommand::Restore(options) => block_on(commands::backup::restore(paths, output, options)),
            AdminCommand::MissingFiles(options) => block_on(commands::missing_files::run(paths, output, options)),
            AdminCommand::Store(command) => block_on(commands::store::run(paths, output, command)),
            AdminCommand::Key(command) => block_on(commands::key::run(paths, output, command)),
            AdminCommand::Pki(command) => block_on(commands::pki::run(paths, output, command)),
            AdminCommand::Drain(options) => block_on(commands::drain::run(paths, output, options)),
            AdminCommand::Status => block_on(commands::status::run(paths, output)),
        },
        Command::Dev(command) => block_on_server(commands::dev::run(paths, output, command)),
        Command::Version => socialweb::commands::version(output),
        Command::Completion { shell } => socialweb::commands::completion(shell, arguments::command_tree()),
        Command::GuestAccount { release } => block_on(serve::guest_account::run(release)),
        Command::Supervise(arguments) => Ok(host::supervisor::run(&arguments)),
    }
}
