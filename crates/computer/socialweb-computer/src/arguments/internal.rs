//! The command lines that this program writes for itself, and that the help and the completion scripts omit.

use super::Command;
use clap::Subcommand;
use std::ffi::OsString;

/// The words with which release 0.1.5 begins a stored command line, and the command that they stand for.
///
/// That release writes `run service` into units, also when it upgrades to this one, and checks a new executable with it.
/// Its `vm ssh-config` has written `run request proxy` into OpenSSH configurations, which no upgrade can rewrite.
const STORED_SPELLINGS: [(&[&str], &[&str]); 2] =
    [(&["run", "service"], &["service", "run"]), (&["run", "request", "proxy"], &["vm", "proxy"])];

#[derive(Subcommand)]
pub(super) enum InternalCommand {
    /// Run a service of a rented VM
    #[command(subcommand, hide = true)]
    Run(GuestCommand),
    /// Run the built-in service manager. Only `service install` and `service restart` use it
    #[command(name = host::supervisor::SUBCOMMAND, hide = true)]
    Supervise { arguments: Vec<String> },
}

// A requester writes these into a VM's user data, and the bidder supplies the program, so their releases can differ.
#[derive(Subcommand)]
pub(super) enum GuestCommand {
    /// Host the account with which this VM rents further VMs. `vm run --allow-renting` starts it in the VM
    GuestAccount {
        /// Release the account's VMs, and exit
        #[arg(long, help_heading = "Options")]
        release: bool,
    },
}

impl From<InternalCommand> for Command {
    fn from(command: InternalCommand) -> Self {
        match command {
            InternalCommand::Run(GuestCommand::GuestAccount { release }) => Self::GuestAccount { release },
            InternalCommand::Supervise { arguments } => Self::Supervise(arguments),
        }
    }
}

/// Rewrites a stored command line, whose first word is the program, to the current name of its command.
pub(super) fn replace_stored_spelling(words: &mut Vec<OsString>) {
    for (stored, current) in STORED_SPELLINGS {
        let range = 1..=stored.len();
        if words.get(range.clone()).is_some_and(|words| words == stored) {
            words.splice(range, current.iter().map(OsString::from));
        }
    }
}
