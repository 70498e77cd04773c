//! The command line of `socialweb`.

use crate::arguments::vm::VmOptions;
use crate::arguments::{ClientCommand, help};
use crate::output::Format;
use crate::paths::Paths;
use crate::{commands, program};
use anyhow::Result;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::process::ExitCode;

/// The usual stack of a main thread on Linux. On Windows, that thread can have as little as 1 MiB.
const STACK_BYTES: usize = 8 << 20;
const COMMAND_GROUPS: [(&str, &[&str]); 3] = [
    ("Use", &["deploy", "app", "cluster", "secret", "registry", "workspace", "vm"]),
    ("Sign in", &["login", "logout", "whoami", "member", "token", "ssh-key", "webhook"]),
    ("Other", &["version", "completion"]),
];
const SERVER_COMMANDS: [&str; 13] = [
    "admin",
    "bidder",
    "cloud",
    "console",
    "dev",
    "doctor",
    "expose",
    "host",
    "market",
    "relay",
    "requester",
    "serve",
    "service",
];

/// Deploy apps, and manage clusters and VMs on a socialweb-computer gateway
#[derive(Parser)]
#[command(name = "socialweb")]
struct CommandLine {
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Human, help_heading = help::GLOBAL_HEADING)]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Client(ClientCommand),
    /// Rent VMs on the compute market, connect to them and release them
    Vm(Box<VmOptions>),
    /// Print the version
    Version,
    /// Print a shell's completion script
    Completion {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
}

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    let thread = std::thread::Builder::new().name("command".into()).stack_size(STACK_BYTES).spawn(parse_and_run);
    match thread {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(error) => program::exit_code(Err(anyhow::Error::from(error).context("cannot start a thread"))),
    }
}

fn parse_and_run() -> ExitCode {
    let matches = command_tree().try_get_matches().unwrap_or_else(|error| point_to_server_program(error).exit());
    let line = CommandLine::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    program::exit_code(run(line))
}

/// Replaces the error for a command that only `socialweb-computer` has.
fn point_to_server_program(error: clap::Error) -> clap::Error {
    match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(name)) if SERVER_COMMANDS.contains(&name.as_str()) => clap::Error::raw(
            error.kind(),
            format!("`{name}` is a command of socialweb-computer, the server's program\n"),
        ),
        _ => error,
    }
}

fn run(CommandLine { output, command }: CommandLine) -> Result<ExitCode> {
    match command {
        Command::Client(command) => block_on(commands::run(&Paths::default(), output, command)),
        Command::Vm(options) => block_on(commands::vm::run(output, *options)),
        Command::Version => commands::version(output),
        Command::Completion { shell } => commands::completion(shell, command_tree()),
    }
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Runtime::new()?.block_on(future)
}

fn command_tree() -> clap::Command {
    help::arrange(hide_local_server(CommandLine::command()), &COMMAND_GROUPS)
}

/// Removes the server of this host from the help. Its flags still parse, so that their errors can name the fix.
fn hide_local_server(command: clap::Command) -> clap::Command {
    let hide_flag = |flag: Arg| {
        let needs_server = flag.get_id() == "local" || flag.get_help_heading() == Some("Operator");
        if needs_server { flag.hide(true) } else { flag }
    };
    command.mut_args(hide_flag).mut_subcommands(hide_local_server)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_of_the_server_names_its_program() {
        let error =
            |word| point_to_server_program(command_tree().try_get_matches_from(["socialweb", word]).unwrap_err());
        assert!(error("doctor").to_string().contains("`doctor` is a command of socialweb-computer"));
        assert!(error("deplyo").to_string().contains("'deploy'"));
    }

    #[test]
    fn the_help_lists_every_command() {
        let mut listed: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let tree = command_tree();
        let mut commands: Vec<&str> = tree.get_subcommands().map(clap::Command::get_name).collect();
        listed.sort_unstable();
        commands.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn no_help_offers_the_local_server() {
        let mut tree = command_tree();
        tree.build();
        let mut pending = vec![tree];
        while let Some(mut command) = pending.pop() {
            let text = command.render_long_help().to_string();
            for phrase in ["--local", "--state", "on this host or"] {
                assert!(!text.contains(phrase), "{phrase} is in:\n{text}");
            }
            pending.extend(command.get_subcommands().cloned());
        }
    }
}
